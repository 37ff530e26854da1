"""Finds the fields in which two runs differ, and sorts them into accepted ones and kinds of faults."""

import json
import re
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import zip_longest
from pathlib import Path
from typing import Any, NamedTuple

from .answers import USUAL
from .recordings import Recording
from .session import Step

ACCEPTED = Path(__file__).parent / "accepted.toml"


class Difference(NamedTuple):
    sequence: str
    request: str
    field: str
    kafka: str
    gateway: str

    def kind(self) -> str:
        api, field = self.request.split()[0], re.sub(r"^\d+$", "row", self.field.rpartition("/")[2])
        if field == "next":
            return f"the sequence departs from the recording: {self.gateway}"
        return f"{api}: {self.gateway} instead of {self.kafka}" if field == "error_code" else f"{api}: {field}"


@dataclass(frozen=True)
class Accepted:
    """One case of an entry of accepted.toml."""

    name: str
    reason: str
    request: str
    kafka: str
    gateway: str
    field: str = "error_code"
    sequence: str = ".*"

    def matches(self, difference: Difference) -> bool:
        return bool(
            re.match(self.request, difference.request)
            and re.fullmatch(f"({self.sequence})(/.*)?", difference.sequence)
            and re.fullmatch(f"(.*/)?({self.field})", difference.field)
            and re.fullmatch(self.kafka, difference.kafka)
            and re.fullmatch(self.gateway, difference.gateway)
        )


def load_accepted() -> list[Accepted]:
    entries = tomllib.loads(ACCEPTED.read_text())
    return [Accepted(name, entry["reason"], **it) for name, entry in entries.items() for it in entry["cases"]]


def text(value: Any) -> str:
    return value if isinstance(value, str) and value else json.dumps(value, separators=(",", ":"))


def differing_fields(kafka: Any, gateway: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, str, str]]:
    if kafka == gateway:
        return
    if not (isinstance(kafka, dict) and isinstance(gateway, dict)):
        yield "/".join(path), text(kafka), text(gateway)
        return
    for field in kafka | gateway if kafka.get("error_code") == gateway.get("error_code") else ["error_code"]:
        usual = USUAL.get(field)
        yield from differing_fields(kafka.get(field, usual), gateway.get(field, usual), (*path, field))


def find(recorded: Recording, replayed: Recording) -> Iterator[Difference]:
    for name, steps in replayed.items():
        for kafka, gateway in zip_longest(recorded[name], steps, fillvalue=Step("the end", {})):
            if kafka.request != gateway.request:
                yield Difference(name, kafka.request, "next", "this request", gateway.request)
                break
            for field in differing_fields(kafka.answer, gateway.answer):
                yield Difference(name, kafka.request, *field)


def report(differences: list[Difference], examples: int) -> None:
    kinds = defaultdict(list)
    for difference in differences:
        kinds[difference.kind()].append(difference)
    for kind, found in sorted(kinds.items()):
        print(f"{kind} ({len(found)} times)")
        for it in found[:examples]:
            print(f"    {it.sequence}: {it.request}\n        {it.field}: {it.gateway:.200}, recorded {it.kafka:.200}")
