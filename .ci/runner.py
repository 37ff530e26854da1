"""Runs the parts of a plan that have not passed with their present inputs.

    target/checks/PART/log           the output of its last run
                       passed-HASH   it has passed with these inputs; holds a hash of its outputs' sizes and times
                       progress/     $PROGRESS, where it may keep what it needs to continue

A pass is recorded only if the inputs are untouched since the whole run began, because a part also uses what earlier
parts have built. A record is removed before its part starts, and one that is cut short does not match, so a kill at any
moment leaves the part due.
"""

import argparse
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from inputs import Inputs, digest, fingerprint

# The next part starts only when a part of this lane has ended.
MAIN = "main"
# The parts of this lane have the lowest priority.
BACKGROUND = "background"


@dataclass(frozen=True)
class Part:
    # STEP or STEP/PIECE.
    name: str
    # For bash, with the variables $TARGET_DIR and $PROGRESS.
    command: str
    inputs: Inputs
    # What has to pass first if this part is due.
    needs: tuple["Part", ...] = ()
    # Patterns in the target folder. The part is due again if these files are changed or gone.
    outputs: tuple[str, ...] = ()
    # The parts of a lane run one at a time. Outside the main lane, they run beside the parts that follow them in the plan.
    lane: str = MAIN


def say(state: str, part: Part, remark: str = "") -> None:
    print(f"{state:8}{part.name:40}{remark}".rstrip() + "\n", end="", flush=True)


def with_needs(parts: Sequence[Part]) -> list[Part]:
    return [found for part in parts for found in (*with_needs(part.needs), part)]


def descendants() -> list[int]:
    parents = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            parents[int(process.name)] = int((process / "stat").read_bytes().rpartition(b")")[2].split()[1])
    found = [os.getpid()]
    for pid in found:
        found.extend(child for child, parent in parents.items() if parent == pid)
    return found[1:]


class Records:
    """Which parts have passed, with the inputs as they are when this object is made."""

    def __init__(self, target: Path, parts: Sequence[Part]) -> None:
        self.target = target
        self.fingerprints = {inputs: fingerprint(inputs) for inputs in {part.inputs for part in with_needs(parts)}}

    def path(self, part: Part) -> Path:
        commands = [needed.command for needed in with_needs([part])]
        return self.target / "checks" / part.name / f"passed-{digest(commands, self.fingerprints[part.inputs].content)}"

    def outputs(self, part: Part) -> str:
        paths = sorted(path for pattern in part.outputs for path in self.target.glob(pattern))
        return digest([(path.name, path.stat().st_size, path.stat().st_mtime_ns) for path in paths])

    def has_passed(self, part: Part) -> bool:
        return self.path(part).exists() and self.path(part).read_text() == self.outputs(part)

    def is_current(self, part: Part) -> bool:
        return fingerprint(part.inputs) == self.fingerprints[part.inputs]

    def forget(self, part: Part) -> None:
        self.path(part).unlink(missing_ok=True)
        shutil.rmtree(self.path(part).with_name("progress"), ignore_errors=True)

    def add(self, part: Part) -> None:
        self.path(part).write_text(self.outputs(part))


class Run:
    def __init__(self, records: Records, lock: int) -> None:
        self.records = records
        self.lock = lock
        self.results: dict[Part, Future[bool]] = {}
        self.lanes: defaultdict[str, ThreadPoolExecutor] = defaultdict(lambda: ThreadPoolExecutor(1))
        # Held to start a process or to record a pass, so that neither happens after `stop`.
        self.stopping = threading.RLock()

    def finish(self, parts: Sequence[Part]) -> None:
        for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
            if signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, self.stop)
        for result in [self.start(part) for part in parts if not self.records.has_passed(part)]:
            result.result()

    def stop(self, number: int, _frame: object) -> None:
        with self.stopping:
            for pid in descendants():
                with suppress(OSError):
                    os.kill(pid, signal.SIGTERM)
            os._exit(128 + number)

    def start(self, part: Part) -> Future[bool]:
        if part not in self.results:
            needs = [self.start(need) for need in part.needs if not self.records.has_passed(need)]
            self.results[part] = self.lanes[part.lane].submit(self.check, part, needs)
            if part.lane == MAIN:
                self.results[part].result()
        return self.results[part]

    def check(self, part: Part, needs: Sequence[Future[bool]]) -> bool:
        if not all(need.result() for need in needs):
            say("skipped", part, "it needs a part that has not passed")
            return False
        if not self.records.is_current(part):
            say("skipped", part, "its inputs have changed during the run")
            return False
        record = self.records.path(part)
        record.unlink(missing_ok=True)
        log, progress = record.with_name("log"), record.with_name("progress")
        progress.mkdir(parents=True, exist_ok=True)
        say("running", part, str(log))
        status, times = self.execute(part, log, progress)
        if status != 0:
            tail = log.read_text(errors="replace").splitlines()[-100:]
            say("FAILED", part, "\n".join([f"{times}, exit code {status}", *tail]))
            return False
        if not self.records.is_current(part):
            say("due", part, "its inputs have changed during the run")
            return False
        with self.stopping:
            self.records.add(part)
        shutil.rmtree(progress)
        say("passed", part, times)
        return True

    def execute(self, part: Part, log: Path, progress: Path) -> tuple[int, str]:
        # The outer shell holds the lock as its standard input. So a part that outlives a killed runner keeps the next
        # run waiting, but a server that a part leaves behind does not.
        command = ["sh", "-c", '"$@" </dev/null; exit', "sh", "nice", "-n", "19" if part.lane == BACKGROUND else "0"]
        command += ["bash", "-euo", "pipefail", "-c", part.command]
        variables = {**os.environ, "TARGET_DIR": str(self.records.target), "PROGRESS": str(progress)}
        began = time.monotonic()
        with self.stopping, log.open("w") as file:
            process = subprocess.Popen(command, env=variables, stdin=self.lock, stdout=file, stderr=file)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        return process.returncode, f"{time.monotonic() - began:.0f} s, {usage.ru_utime + usage.ru_stime:.0f} s of CPU"


def take_lock(folder: Path) -> int:
    folder.mkdir(parents=True, exist_ok=True)
    lock = os.open(folder / "lock", os.O_CREAT | os.O_RDWR, 0o666)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        print("Waiting for another run, or for the last part of a killed one.", flush=True)
        fcntl.flock(lock, fcntl.LOCK_EX)
    return lock


def select(plan: Sequence[Part], name: str) -> list[Part]:
    return [part for part in plan if f"{part.name}/".startswith(f"{name}/")]


def main(program: str, plan: Sequence[Part], extra_steps: Mapping[str, Sequence[Part]]) -> None:
    """The command line. The extra steps run only if they are named."""
    steps = ", ".join(dict.fromkeys([*(part.name.split("/")[0] for part in plan), *extra_steps]))
    parser = argparse.ArgumentParser(program, description="Runs the parts that are due. Exits with 1 if one stays due.")
    if extra_steps:
        parser.epilog = f"These steps run only if they are named: {', '.join(extra_steps)}."
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"{steps}; or a part that --list shows")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--list", action="store_true", help="only show which parts have passed and which are due")
    mode.add_argument("--again", action="store_true", help="forget that these parts have passed, and run them")
    args = parser.parse_intermixed_args()
    parts: list[Part] = []
    for name in args.steps:
        parts += extra_steps.get(name) or select(plan, name) or parser.error(f"{name} is none of the steps {steps}")
    parts = list(dict.fromkeys(parts or plan))

    target = Path(os.environ.get("CARGO_TARGET_DIR") or "target").resolve()
    if not args.list:
        lock = take_lock(target / "checks")
        began = time.monotonic()
        records = Records(target, parts)
        if args.again:
            for part in parts:
                records.forget(part)
        Run(records, lock).finish(parts)
        print(f"The run took {time.monotonic() - began:.0f} s.")

    # A part that passed early in the run is due again if its inputs have changed since.
    records = Records(target, parts)
    due = [part for part in parts if not records.has_passed(part)]
    for part in parts if args.list else due:
        say("due" if part in due else "passed", part)
    print(f"{len(parts) - len(due)} of {len(parts)} parts have passed.")
    sys.exit(1 if due and not args.list else 0)
