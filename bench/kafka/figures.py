"""Measures librdkafka through a gateway in turn with the Rust client, and prints the tables of docs/BENCH.md."""

import argparse
import json
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import Any

import connections
from cluster import TARGET, Cluster

# The Rust client is idempotent and does without Nagle's algorithm. With a full queue, librdkafka 2.0 pauses for a second.
PROPERTIES = [
    "enable.idempotence=true",
    "socket.nagle.disable=true",
    "queued.min.messages=1000000",
    "queued.max.messages.kbytes=1000000",
]
CLIENTS = ["Rust", "librdkafka"]
# With the number of keys, and how long librdkafka stays with a partition. The Rust client stays for 1 MiB: 200 ms.
LATENCY_CASES = [
    ("1,000 keys", 1000, 10),
    ("no keys, `sticky.partitioning.linger.ms=10`", 0, 10),
    ("no keys, `sticky.partitioning.linger.ms=200`", 0, 200),
]


def measure(cluster: Cluster, client: str, name: str, options: argparse.Namespace) -> dict[str, float]:
    def load(verb: str, topic: str, records: int, *properties: str, **pace: int) -> Any:
        if client == "Rust":
            flags = "".join(f" --{flag} {value}" for flag, value in pace.items() if value)
            return cluster.json(f"bench {verb} {topic} -n {records}{flags}")
        numbers = [pace.get(it, 0) for it in ["warmup", "rate", "keys"]]
        settings = [f"bootstrap.servers={cluster.bootstrap}", *PROPERTIES, *properties, *options.X]
        command = [TARGET / "kafka/load", verb, topic, records, *numbers, *settings]
        return json.loads(cluster.start("load", list(map(str, command))).finish()[0])

    figures, rate = {}, options.rate
    for number, (case, keys, sticky_ms) in enumerate(LATENCY_CASES):
        topic, sticky = f"{name}-{number}", f"sticky.partitioning.linger.ms={sticky_ms}"
        cluster.qute(f"topic create {topic} --partitions 6")
        paced = load("end-to-end", topic, 2 * rate, "linger.ms=0", sticky, warmup=rate, rate=rate, keys=keys)
        figures[f"median latency in ms, {case}"] = paced["acknowledged_ms"]["p50"]
        cluster.qute(f"topic delete {topic}")
    cluster.qute(f"topic create {name} --partitions 6")
    written = load("produce", name, options.records, warmup=options.records // 10)
    figures["writing, records a second"] = written["records_per_s"]
    figures["reading, records a second"] = load("consume", name, options.records)["records_per_s"]
    cluster.qute(f"topic delete {name}")
    print(client, *figures.values(), file=sys.stderr)
    return figures


def row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def speed(cluster: Cluster, options: argparse.Namespace) -> None:
    rounds = [
        {it: measure(cluster, it, f"{it}{number}", options) for it in (CLIENTS[::-1] if number % 2 else CLIENTS)}
        for number in range(options.rounds)
    ]
    row("", *CLIENTS, "ratio")
    row(*["---"] * 4)
    for name in rounds[0]["Rust"]:
        medians = [median(it[client][name] for it in rounds) for client in CLIENTS]
        ratio = median(it["librdkafka"][name] / it["Rust"][name] for it in rounds)
        row(name, *(f"{it:,.0f}" if it >= 100 else f"{it:.1f}" for it in medians), f"{ratio:.2f}")
    print()


def memory(cluster: Cluster, options: argparse.Namespace) -> None:
    cluster.qute(f"bench produce backlog -n {options.records // 3} --keys 1000")
    row("connections", "idle", "each waits at a partition's end", "each reads a backlog")
    row(*["---"] * 4)
    for count in options.connections:
        row(f"{count:,}", *(f"{it} MB" for it in connections.measure(cluster, "backlog", count)))


def main() -> None:
    parser = argparse.ArgumentParser(
        "bench/kafka/run", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("--brokers", type=int, default=3, help="brokers of the cluster")
    parser.add_argument("--rounds", type=int, default=3, help="turns of each client; 0 measures only memory")
    parser.add_argument("--records", type=int, default=400_000, help="records to write and read in a turn")
    parser.add_argument("--rate", type=int, default=5000, help="records a second while latency is measured")
    parser.add_argument("--connections", type=int, nargs="*", default=[100, 1000], help="none measures only speed")
    parser.add_argument("-X", action="append", default=[], metavar="NAME=VALUE", help="a property of librdkafka")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=TARGET) as directory, Cluster(Path(directory), options.brokers) as cluster:
        if options.rounds:
            speed(cluster, options)
        if options.connections:
            memory(cluster, options)


if __name__ == "__main__":
    main()
