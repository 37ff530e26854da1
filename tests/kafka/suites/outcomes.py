"""Outcomes of tests, and the lists of the expected ones.

A line of a list is `test | passes`, or `test | fails or skips | reason | text`. The test's output has to contain the
text, so that a new fault cannot hide behind an old reason.
"""

from dataclasses import dataclass
from pathlib import Path

PASSES, FAILS, SKIPS = "passes", "fails", "skips"


@dataclass(frozen=True)
class Outcome:
    test: str
    state: str
    summary: str = ""
    output: str = ""


class Expected:
    def __init__(self, path: Path):
        self.tests = {}
        for line in path.read_text().splitlines():
            if not line or line.startswith("#"):
                continue
            test, state, *cause = (field.strip() for field in line.split("|"))
            if test in self.tests or not all(cause) or (state, len(cause)) not in {(PASSES, 0), (FAILS, 2), (SKIPS, 2)}:
                raise ValueError(f"{path} has a malformed or repeated line: {line}")
            self.tests[test] = state, cause[-1] if cause else ""

    def difference(self, outcome: Outcome) -> str | None:
        if outcome.test not in self.tests:
            return "it is not in the list"
        state, text = self.tests[outcome.test]
        if outcome.state != state:
            return f"the list says that it {state}"
        if text not in outcome.output:
            return f"its output lacks {text!r}"
        return None
