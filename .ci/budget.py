"""Prints each step's share of the CPU time of .ci/run beside its budget, and the slowest tests. Times fail nothing."""

import re
import sys
from collections import Counter
from pathlib import Path

# Percent of the CPU time of a run from an empty target folder. The sum is 100: whoever adds a suite makes room for it.
BUDGET = {
    "lints": 1,
    "installs": 4,
    "build": 50,
    "quickstart": 0,
    "wheel": 1,
    "tests": 21,
    "simulation": 7,
    "console": 2,
    "deploy": 3,
    "kafka": 2,
    "python": 4,
    "frameworks": 2,
    "chaos": 1,
    "monitoring": 1,
    "s3": 1,
}
# The lines in which libtest, pytest and Playwright give the wall time of a test.
TEST_TIMES = (
    r"^test (?P<name>.+) \.\.\. \w+ <(?P<time>[\d.]+)(?P<unit>s)>$",
    r"^(?P<time>[\d.]+)(?P<unit>s) call +(?P<name>.+)$",
    r"^ +[✓✘] +\d+ (?P<name>.+) \((?P<time>[\d.]+)(?P<unit>s|m)\)$",
)


def shares(times: str, seconds: int) -> list[str]:
    """Each line of `times` has a step's name, wall time, CPU time and exit status."""
    wall: Counter[str] = Counter()
    cpu: Counter[str] = Counter()
    failed = set()
    for name, step_wall, step_cpu, status in map(str.split, times.splitlines()):
        wall[name] += int(step_wall)
        cpu[name] += int(step_cpu)
        if status != "0":
            failed.add(name)
    lines = [f"{'step':<12}{'wall':>8}{'CPU':>8}{'share':>8}{'budget':>8}"]
    for name, used in cpu.most_common():
        share, budget = 100 * used / max(cpu.total(), 1), BUDGET.get(name, 0)
        note = "  FAILED" if name in failed else "  over" if round(share) > budget else ""
        lines.append(f"{name:<12}{wall[name]:>6} s{used:>6} s{share:>7.1f}%{budget:>7}%{note}")
    return [*lines, f"{'in all':<12}{seconds:>6} s{cpu.total():>6} s"]


def slowest(output: str) -> list[str]:
    tests = [
        (float(found["time"]) * (60 if found["unit"] == "m" else 1), found["name"])
        for pattern in TEST_TIMES
        for found in re.finditer(pattern, output, re.MULTILINE)
    ]
    return [f"{seconds:>6.1f} s  {name}" for seconds, name in sorted(tests, reverse=True)[:10]]


if __name__ == "__main__":
    times, output = (Path(path).read_text(encoding="utf-8", errors="replace") for path in sys.argv[1:3])
    print("\nThe slowest tests, each beside others (tests/cpu-times gives CPU times):", *slowest(output), sep="\n")
    print("\nThe budget is for a run from an empty target folder:", *shares(times, int(sys.argv[3])), sep="\n")
