"""What happens in the year: the weekly routine, and the operator's events."""

import shutil
import socket
import ssl
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from cluster import BROKER_PORT, KAFKA_PORT, until
from gateways import SQS_PORT
from installation import AGEING, LONG_DEADLINE_S, Installation
from postgres import Postgres
from samples import WEEK_S, Recorder
from signals import GRACE_S, INCIDENTS
from watch import SCRAPE_S, Watch


class Repeated(threading.Thread):
    """Calls a function at an interval, from now until `stop`."""

    def __init__(self, recorder: Recorder, interval_s: float, work: Callable[[], None]) -> None:
        super().__init__(daemon=True)
        self._recorder, self._interval_s, self._work = recorder, interval_s, work
        self._stopping = threading.Event()
        self.start()

    def run(self) -> None:
        due = time.monotonic()
        while not self._stopping.wait(due - time.monotonic()):
            with self._recorder.step(self._work.__name__):
                self._work()
            due = max(due + self._interval_s, time.monotonic())

    def stop(self) -> None:
        self._stopping.set()
        self.join()


class Year:
    def __init__(self, recorder: Recorder, main: Installation, standby: Installation, database: Postgres) -> None:
        self._recorder, self._main, self._database = recorder, main, database
        self._cluster = main.cluster
        self._watch = Watch(recorder, main, standby, database)
        self._week = 0
        self._last_crash = 0.0
        self._scratch_topics: list[str] = []
        # Held while a broker is dead, and while a topic is created, which needs all three.
        self._all_brokers = threading.Lock()

    def live(self, weeks: int) -> None:
        """The first half is longer than its weeks if its events need that."""
        recorder, watch = self._recorder, self._watch
        recorder.mark("the year begins")
        began = time.time()
        with recorder.incident("the programs start"):
            self._main.start_steady_programs(self._database, "steady.0")
        repeated = [
            Repeated(recorder, WEEK_S, self._pass_week),
            Repeated(recorder, SCRAPE_S, watch.sample_alerts),
            Repeated(recorder, 10, watch.sample_processes),
            Repeated(recorder, 10, watch.sample_state),
            Repeated(recorder, 15, watch.sample_doctor),
        ]
        restarts: list[Callable[[], None]] = [partial(self._restart_broker, it) for it in range(3)]
        events = [*restarts, self._grow, self._replace_disk, self._renew_certificates, self._stop_agents]
        if weeks >= 24:
            events += restarts
        self._spread(events, began + WEEK_S / 2, began + weeks / 2 * WEEK_S)
        recorder.mark("the second half begins")
        end = time.time() + weeks / 2 * WEEK_S
        self._spread([self._break_jobs] * max(1, weeks // 12), time.time(), end)
        recorder.mark("the year ends")
        # Only a start shows what a start costs at this age.
        self._spread(restarts, 0, 0)
        for thread in repeated:
            thread.stop()
        # What killed programs had begun is repeated now, and not after the restore.
        time.sleep(max(0, self._last_crash + GRACE_S - time.time()))

    def _spread(self, events: Sequence[Callable[[], None]], start: float, end: float) -> None:
        for number, event in enumerate(events):
            time.sleep(max(0, start + (end - start) * number / len(events) - time.time()))
            with self._recorder.step(getattr(event, "func", event).__name__):
                event()
        time.sleep(max(0, end - time.time()))

    def _pass_week(self) -> None:
        self._week += 1
        self._recorder.say(f"week {self._week}")
        for chore in self._deploy, self._replace_scratch_topic, self._read_table, self._run_monthly_job:
            with self._recorder.step(f"week {self._week}, {chore.__name__}"):
                chore()

    def _deploy(self) -> None:
        """New consumers start before the old ones stop. Each fifth week, the old ones are killed instead."""
        main, deployment = self._main, f"weekly.{self._week}"
        old = [main.programs.pop(it) for it in ("workers weekly", "service weekly") if it in main.programs]
        with self._recorder.timed("start", "workers"):
            main.programs["workers weekly"] = main.start_workers(deployment)
        with self._recorder.timed("start", "service"):
            main.programs["service weekly"] = main.start_service(self._database, takes_orders=False)
        if self._week % 5 == 3:
            with self._recorder.incident("programs crash"):
                while old:
                    old.pop().kill()
            self._last_crash = time.time()
        if writers := main.programs.pop("writers weekly", None):
            old.append(writers)
        for process in old:
            with self._recorder.step(f"stopping {process.name}"):
                process.stop()
        main.programs["writers weekly"] = main.start_application("writers", deployment)

    def _replace_scratch_topic(self) -> None:
        if not self._all_brokers.acquire(blocking=False):
            return
        name = f"scratch-{self._week}"
        try:
            self._cluster.qute(f"topic create {name} --partitions 2 {AGEING} --timeout 60s")
        finally:
            self._all_brokers.release()
        self._scratch_topics.append(name)
        self._cluster.write(name, [f"{it}\t{it}" for it in range(20)])
        if len(self._scratch_topics) > 2:
            self._cluster.qute(f"topic delete {self._scratch_topics.pop(0)} --timeout 60s")

    def _read_table(self) -> None:
        with self._recorder.timed("start", "table"):
            self._cluster.qute("table prices --timeout 60s")

    def _run_monthly_job(self) -> None:
        if self._week % 4 == 2:
            self._main.start_application("monthly", "monthly").finish()

    def _until_reported(self, incident: str) -> None:
        def is_reported() -> bool:
            signals = [*self._watch.alerts, *self._watch.checks]
            return all(any(it.startswith(name) for it in signals) for name in INCIDENTS[incident].required)

        # The judgement names what has stayed silent.
        with suppress(AssertionError):
            until(f"it is reported that {incident}", is_reported, 100)

    def _restart_broker(self, number: int) -> None:
        """The last broker is killed, and the others stop cleanly."""
        self._cluster.until_ready()
        with self._recorder.incident("a broker restarts"):
            broker = self._cluster.brokers[number]
            with self._recorder.step(f"stopping broker {number}"):
                broker.kill() if number == 2 else broker.stop()
            broker.kill()
            with self._recorder.timed("start", "killed broker" if number == 2 else "broker"):
                self._main.start_broker(number)
            self._cluster.until_ready()

    def _grow(self) -> None:
        self._cluster.qute(f"topic add-partitions orders {len(self._cluster.partitions('orders')) + 2}")

    def _replace_disk(self) -> None:
        with self._all_brokers, self._recorder.incident("a disk is replaced"):
            self._cluster.brokers[1].kill()
            shutil.rmtree(self._main.directory / "b1")
            self._until_reported("a disk is replaced")
            with self._recorder.timed("start", "broker on a new disk"):
                self._main.start_broker(1)
            brokers = partial(self._cluster.json, "cluster brokers --timeout 2m")
            until("the old id is removed", lambda: len(brokers()) == 3, LONG_DEADLINE_S)
            self._cluster.until_ready()

    def _renew_certificates(self) -> None:
        with self._recorder.incident("certificates near their end"):
            self._issue_certificates(days=10)
            self._until_reported("certificates near their end")
            self._issue_certificates(days=365)

    def _issue_certificates(self, days: int) -> None:
        hosts = self._cluster.hosts
        self._cluster.qute(f"cert broker {' '.join(hosts)} --replace --days {days}")
        self._cluster.qute(f"cert client agent --replace --days {days}")
        for number, agent in list(self._main.agents.items()):
            agent.stop()
            self._main.start_agent(number)
        issued = ssl.PEM_cert_to_DER_cert((self._main.directory / f"{hosts[0]}.pem").read_text())
        context = ssl.create_default_context(cafile=self._main.directory / "ca.pem")

        def serves_it(address: tuple[str, int]) -> bool:
            with context.wrap_socket(socket.create_connection(address, 10), server_hostname=address[0]) as connection:
                return connection.getpeercert(binary_form=True) == issued

        for address in *((it, BROKER_PORT) for it in hosts), (hosts[0], KAFKA_PORT), (hosts[0], SQS_PORT):
            with self._recorder.step("renewing certificates"):
                until(f"{address} serves the new certificate", partial(serves_it, address), 30)

    def _stop_agents(self) -> None:
        with self._recorder.incident("both agents are down"):
            for agent in self._main.agents.values():
                agent.kill()
            self._until_reported("both agents are down")
            for number in list(self._main.agents):
                self._main.start_agent(number)
            self._main.until_tasks_have_caught_up(time.time())

    def _break_jobs(self) -> None:
        broken = self._main.directory / "broken"
        names = [f"fragile.{int(time.time())}-{it}" for it in range(20)]
        with self._recorder.incident("jobs fail for good"):
            broken.touch()
            self._cluster.qute("produce tasks", [f"{it} fragile" for it in names])
            self._recorder.add("redriven", names=names)
            self._until_reported("jobs fail for good")
            broken.unlink()
            self._cluster.qute("redrive tasks-dead --execute --timeout 2m")
