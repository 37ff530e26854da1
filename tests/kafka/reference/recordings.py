"""Kafka's answers on disk: a file for each module of sequences, and a line `REQUEST => ANSWER` for each step."""

import json
from itertools import groupby
from pathlib import Path

from .session import Step

DIRECTORY = Path(__file__).parent / "recording"
Recording = dict[str, list[Step]]


def load() -> Recording:
    recording: Recording = {}
    for path in sorted(DIRECTORY.glob("*.txt")):
        for block in path.read_text().split("\n\n"):
            title, *lines = block.splitlines()
            pairs = (it.split(" => ", 1) for it in lines)
            recording[title.removeprefix("# ")] = [Step(request, json.loads(answer)) for request, answer in pairs]
    return recording


def save(recording: Recording) -> None:
    def block(name: str) -> str:
        lines = [f"{it.request} => {json.dumps(it.answer, separators=(',', ':'))}\n" for it in recording[name]]
        return f"# {name}\n{''.join(lines)}"

    for path in DIRECTORY.glob("*.txt"):
        path.unlink()
    for module, names in groupby(recording, lambda it: it.partition(".")[0]):
        (DIRECTORY / f"{module}.txt").write_text("\n".join(map(block, names)))
