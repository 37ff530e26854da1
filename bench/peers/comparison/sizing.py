"""Runs `qute-bench` once for each figure that users size a cluster by, and prints a table as Markdown."""

import argparse
import json
import os
import sys
import time
from collections.abc import Callable
from typing import Any

from . import machine, tables
from .loads import Result, report_of
from .options import list_of, parse_build
from .tables import number

# The arguments of `qute-bench`, and what turns its JSON into a figure.
Row = tuple[str, Callable[[Any], str]]

PRODUCE = "produce --brokers 3 --duration 10s --warmup 25000"


def largest(report: Any, name: str) -> str:
    return number(max(broker[name] for broker in report["per_broker"]))


def written(report: Any) -> str:
    rate = Result.of_reports([report], cpu_s=0).rate
    return f"{number(rate)} records a second; {number(report['used']['resident_mb'])} MB"


def gap(report: Any) -> str:
    return f"gap: median {number(report['gap']['median_ms'])} ms, worst {number(report['gap']['worst_ms'])} ms"


def frozen(report: Any) -> str:
    return f"the slowest write takes {number(report['worst_ms'])} ms"


def idle(report: Any) -> str:
    cost = f"{largest(report, 'cpu_percent_of_a_core')}% of a core; {largest(report, 'resident_mb')} MB"
    return f"{cost}; restart in {number(report['restart_all_after_kill_in_step_ms'] / 1000)} s"


def restart(report: Any) -> str:
    [killed] = [run for run in report["runs"] if run["stopped_by"] == "SIGKILL"]
    return f"the first record is read after {number(killed['first_record_read_ms'])} ms"


def groups(report: Any) -> str:
    seconds = report["restart_all_after_kill_all_offsets_read_ms"] / 1000
    return f"{largest(report, 'resident_mb')} MB; restart in {number(seconds)} s"


def delayed(report: Any) -> str:
    return f"{number(max(report[-1]['resident_mb']))} MB; a new job starts after {number(report[-1]['start_us'] / 1000)} ms"


def disk(report: Any) -> str:
    return f"{number(report['limit_mb_per_s'])} MB/s"


PARTS: dict[str, list[Row]] = {
    "failover": [
        ("failover --partitions 300", gap),
        ("failover --partitions 300 --clean", gap),
        ("frozen", frozen),
    ],
    "idle": [(f"idle --partitions {count}", idle) for count in (100, 1000, 3000)],
    "restart": [("restart", restart)],
    "produce": [
        (PRODUCE, written),
        (f"{PRODUCE} --encrypted", written),
        *((f"{PRODUCE} --keys 100000 --partitions {count}", written) for count in (100, 1000)),
        (f"{PRODUCE} --producers 128 --concurrency 128", written),
    ],
    "groups": [("groups", groups)],
    "delayed": [("delayed --records 1000000", delayed)],
    "disk": [("disk", disk)],
}


def main() -> None:
    parser = argparse.ArgumentParser("bench/figures", description=__doc__)
    parser.add_argument("build", type=parse_build, metavar="FOLDER", help="with qute-broker, qute and qute-bench")
    parser.add_argument(
        "--only", type=list_of(list(PARTS)), default=list(PARTS), metavar="NAME,..", help=f"of {', '.join(PARTS)}"
    )
    options = parser.parse_args()
    machine.prepare()
    # The brokers and the test of the disk write to the same file system as those of a comparison.
    os.environ["TMPDIR"] = str(machine.WORK)
    os.chdir(machine.WORK)
    print(f"Taken on {time.strftime('%-d %B %Y')}: {machine.description()}. Qute is {options.build.version()}.\n")
    print(tables.table(["`qute-bench`", "result"], []), end="")
    for part in options.only:
        for arguments, describe in PARTS[part]:
            machine.settle(patience_s=10)
            report = report_of(options.build.folder / "qute-bench", *arguments.split())
            print(json.dumps(report), file=sys.stderr)
            print(f"| `{arguments}` | {describe(report)} |", flush=True)


if __name__ == "__main__":
    main()
