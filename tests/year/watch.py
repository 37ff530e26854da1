"""Watches the installation as an operator would: with Prometheus and its alerts, `qute doctor`, and /proc."""

import json
import os
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from cluster import HTTP_PORT, ROOT, Process, until
from comparison.machine import cpu_s
from installation import AGENT_PORT, KAFKA_HTTP_PORT, SQS_HTTP_PORT, Installation, get
from panels import GROUP_LOGS, PANELS
from postgres import Postgres
from samples import Recorder

PROMETHEUS_PORT = 27090
SCRAPE_S = 5
# The waits and the windows of the alerts shrink by so much. With less time, they would not span a scrape.
ALERTS_SPEED = 12
# Partitions with a record that has outlived twice their `retention_ms` and two minutes, which the manual allows.
OVERDUE = """count by (topic) (
    max by (topic, partition) (qute_partition_log_start_offset{topic!~"credits|.*snapshot"})
    < max by (topic, partition) (qute_partition_high_watermark offset 6m))"""


def shortened(rules: str) -> str:
    def shorten(found: re.Match[str]) -> str:
        return f"{found[1]}{int(found[2]) * {'m': 60, 'h': 3600}[found[3]] // ALERTS_SPEED}s"

    return re.sub(r"(for: |\[)(\d+)([mh])\b", shorten, rules)


def doctor(installation: Installation) -> dict[str, str]:
    """The checks that warn or fail, with their messages."""
    process = installation.cluster.start_qute("doctor --output json", "doctor")
    process.wait()
    checks = json.loads("".join(process.lines()))["checks"]
    return {f"doctor {it['check']} {it['subject']}": it["message"] for it in checks if it["status"] != "ok"}


def file_sizes(directory: Path) -> dict[str, int]:
    """The bytes that each file takes on the disk, without a journal below the directory."""
    sizes = {}
    for folder, folders, files in os.walk(directory):
        folders[:] = [it for it in folders if it != "journal"]
        for name in set(files) - {"BALLAST"}:
            with suppress(FileNotFoundError):
                sizes[f"{folder}/{name}"] = os.stat(f"{folder}/{name}").st_blocks * 512
    return sizes


class Watch:
    def __init__(self, recorder: Recorder, main: Installation, standby: Installation, database: Postgres) -> None:
        self._recorder, self._main, self._standby, self._database = recorder, main, standby, database
        self._address = f"{main.cluster.hosts[0]}:{PROMETHEUS_PORT}"
        # By process: when it was last seen, and its CPU time then.
        self._cpu: dict[int, tuple[float, float]] = {}
        self._events_id: str = main.cluster.json("topic describe events")["id"]
        self.alerts: dict[str, str] = {}
        self.checks: dict[str, str] = {}
        self._start_prometheus()

    def _start_prometheus(self) -> None:
        hosts = self._main.cluster.hosts
        jobs = {
            "qute": [f"{it}:{HTTP_PORT}" for it in hosts],
            "qute-agent": [f"{it}:{AGENT_PORT}" for it in hosts[:2]],
            "qute-kafka": [f"{hosts[0]}:{KAFKA_HTTP_PORT}"],
            "qute-sqs": [f"{hosts[0]}:{SQS_HTTP_PORT}"],
        }
        settings = {
            "global": {"scrape_interval": f"{SCRAPE_S}s", "evaluation_interval": f"{SCRAPE_S}s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": targets, "labels": {"cluster": "year"}}]}
                for job, targets in jobs.items()
            ],
        }
        (self._main.directory / "alerts.yml").write_text(shortened((ROOT / "deploy/alerts.yml").read_text()))
        (self._main.directory / "prometheus.yml").write_text(json.dumps(settings))
        flags = f"--config.file prometheus.yml --storage.tsdb.path prometheus --web.listen-address {self._address}"
        prometheus = self._main.cluster.start("prometheus", ["prometheus", *flags.split()])
        until("Prometheus is ready", lambda: "ready to receive" in prometheus.log())

    def _ask(self, path: str) -> Any:
        return json.loads(get(f"http://{self._address}/api/v1/{path}"))["data"]

    def _query(self, query: str) -> dict[str, float]:
        """The values by their labels."""
        results = self._ask(f"query?{urlencode({'query': query})}")["result"]
        return {" ".join(it["metric"].values()): float(it["value"][1]) for it in results}

    def sample_alerts(self) -> None:
        firing = [it for it in self._ask("alerts")["alerts"] if it["state"] == "firing"]
        self.alerts = {
            " ".join(filter(None, map(it["labels"].get, ("alertname", "group", "topic")))): it["annotations"]["summary"]
            for it in firing
        }
        self._recorder.add("signals", signals=self.alerts)

    def sample_doctor(self) -> None:
        self.checks = doctor(self._main)
        self._recorder.add("signals", signals=self.checks)

    def sample_state(self) -> None:
        for name, panel in PANELS.items():
            if panel.query:
                self._recorder.measure(name, self._query(panel.query))
        group_logs = self._query(f"sum by (instance) ({GROUP_LOGS})")
        for number in range(3):
            directory = self._main.directory / f"b{number}"
            # A broker that is down has no metrics.
            if size := group_logs.get(f"{self._main.cluster.hosts[number]}:{HTTP_PORT}"):
                self._sample_disk(f"broker {number}", directory, size)
            journal = sum(file_sizes(directory / "journal").values())
            self._recorder.measure("journal", {f"broker {number}": journal / 1e6})
        self._sample_disk("standby", self._standby.directory / "b0")
        self._recorder.measure("overdue", self._query(OVERDUE))
        tables = "qute_handled", "qute_outbox", "qute_outbox_refused"
        (counts,) = self._database.sql("SELECT " + ", ".join(f"(SELECT count(*) FROM {it})" for it in tables))
        self._recorder.measure("rows", dict(zip(tables, map(float, counts.split("|")), strict=True)))

    def _sample_disk(self, name: str, directory: Path, group_logs: float = 0) -> None:
        """Leaves out what has a panel of its own. The checkpoints of `events` hold only producers, and count there."""
        sizes = file_sizes(directory)
        checkpoints = sum(
            size for path, size in sizes.items() if self._events_id in path and path.endswith((".ckpt", ".copy"))
        )
        self._recorder.measure("disk", {name: (sum(sizes.values()) - checkpoints - group_logs) / 1e6})
        self._recorder.measure("files", {name: len(sizes)})
        if name == "broker 0":
            self._recorder.measure("producers", {"checkpoints of events": checkpoints / 1e3})

    def sample_processes(self) -> None:
        standby = {f"standby {name.split()[0]}": it for name, it in self._standby.servers().items()}
        lasting = {name: it for name, it in dict(self._main.programs).items() if name.endswith("steady")}
        for memory, processes in ("memory", self._main.servers() | standby), ("memory of programs", lasting):
            for name, process in processes.items():
                # It may be restarting.
                with suppress(FileNotFoundError, ProcessLookupError, KeyError):
                    self._sample_process(memory, name, process)

    def _sample_process(self, memory: str, name: str, process: Process) -> None:
        pid = process.child.pid
        status = dict(it.split(":", 1) for it in Path(f"/proc/{pid}/status").read_text().splitlines())
        # The pages of files are the kernel's to drop.
        self._recorder.measure(memory, {name: int(status["RssAnon"].split()[0]) * 1024 / 1e6})
        self._recorder.measure("threads", {name: int(status["Threads"])})
        self._recorder.measure("handles", {name: len(os.listdir(f"/proc/{pid}/fd"))})
        now, used_s = time.monotonic(), cpu_s([pid])
        if before := self._cpu.get(pid):
            self._recorder.measure("cpu", {name: 100 * (used_s - before[1]) / (now - before[0])})
        self._cpu[pid] = now, used_s
