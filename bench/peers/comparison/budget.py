"""Counts what three brokers do for a batch, and prints it as Markdown. Counts vary much less than times."""

import argparse
import http.client
import sys
from collections import Counter

from cluster import HTTP_PORT, Cluster

from . import machine, tables
from .loads import KEYS, LOADS, Load, Result, report_of
from .options import add_builds, list_of
from .qute import Build, RustClient, server_ids

COUNTED_LOADS = {
    "lone": Load("lone records", partitions=1, rate=50),
    "single": LOADS["single"],
    "500": Load("500 a second, 6 partitions", keys=KEYS, rate=500),
    "500-on-100": Load("500 a second, 100 partitions", partitions=100, keys=KEYS, rate=500),
    "5000": LOADS["5000"],
    "writers": LOADS["writers"],
}
METRICS = {
    "task polls": "qute_raft_task_polls_total",
    "peer frames": "qute_raft_peer_frames_sent_total",
    "peer messages": "qute_raft_peer_messages_sent_total",
}
EVENTS = {
    "raw_syscalls:sys_enter": "system calls",
    "syscalls:sys_enter_fdatasync": "fsyncs",
    "syscalls:sys_enter_fsync": "fsyncs",
    "context-switches": "context switches",
}
COLUMNS = ["records", *METRICS, *dict.fromkeys(EVENTS.values()), "CPU, µs"]
WARMUP_S = 1


def scrape(cluster: Cluster) -> Counter[str]:
    """Each metric's sum over all brokers and labels."""
    sums: Counter[str] = Counter()
    for host in cluster.hosts:
        connection = http.client.HTTPConnection(host, HTTP_PORT, timeout=30)
        connection.request("GET", "/metrics")
        for line in connection.getresponse().read().decode().splitlines():
            series, _, value = line.rpartition(" ")
            if (name := series.partition("{")[0]) in METRICS.values():
                sums[name] += int(float(value))
        connection.close()
    return sums


def count(build: Build, load: Load, seconds: float) -> dict[str, float]:
    """The figures for a batch, by column. A metric that the build lacks is left out."""
    with build.cluster(load.partitions) as cluster:
        client, servers, file = RustClient(build, cluster), server_ids(cluster), cluster.directory / "perf.csv"
        report_of(*client.write_command(load, WARMUP_S, 0))
        perf = ["perf", "stat", "-x", ",", "-o", file, "-e", ",".join(EVENTS), "-p", ",".join(map(str, servers))]
        before, cpu_before_s = scrape(cluster), machine.cpu_s(servers)
        report = report_of(*perf, "--", *client.write_command(load, seconds, 0))
        result = Result.of_reports([report], machine.cpu_s(servers) - cpu_before_s)
        after = scrape(cluster)
        totals = {"records": report["records"], "CPU, µs": result.cpu * report["records"]}
        totals |= {column: after[name] - before[name] for column, name in METRICS.items() if name in after}
        for fields in (it.split(",") for it in file.read_text().splitlines() if it[:1].isdigit()):
            totals[EVENTS[fields[2]]] = totals.get(EVENTS[fields[2]], 0) + int(fields[0])
        return {column: total / report["batches"] for column, total in totals.items()}


def main() -> None:
    parser = argparse.ArgumentParser("bench/budget", description=__doc__)
    add_builds(parser)
    add = parser.add_argument
    names = list(COUNTED_LOADS)
    add(
        "--loads",
        type=list_of(names),
        default=names[:4],
        metavar="NAME,..",
        help=f"of {', '.join(names)} (default: the first four)",
    )
    add("--seconds", type=float, default=5, help="of each load (default: %(default)s)")
    options = parser.parse_args()
    if options.seconds <= 0:
        parser.error("--seconds must be above 0")
    machine.prepare()
    rows = []
    for load in (COUNTED_LOADS[it] for it in options.loads):
        for build in options.builds:
            print(f"{load.title}: {build.name}", file=sys.stderr)
            figures = count(build, load, options.seconds)
            rows.append(
                [load.title, build.name, *(tables.number(figures[it]) if it in figures else "" for it in COLUMNS)]
            )
    print(tables.table(["for a batch", "build", *COLUMNS], rows), end="")


if __name__ == "__main__":
    main()
