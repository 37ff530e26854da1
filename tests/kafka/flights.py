"""The flights as lines of a key and a value, and comparisons of records that were read."""

import lzma
from collections.abc import Iterable
from itertools import islice, zip_longest

from cluster import IS_FULL, ROOT

with lzma.open(ROOT / "tests/data/flights.tsv.xz", "rt") as file:
    FLIGHTS = [line.rstrip("\n") for line in islice(file, None if IS_FULL else 1000)]


def assert_same(found: Iterable[str], expected: Iterable[str]) -> None:
    """Compares lines, whose order counts only among those with the same first field: a partition or a key."""

    def grouped(lines: Iterable[str]) -> list[str]:
        return sorted(lines, key=lambda line: line.partition("\t")[0])

    for number, (one, other) in enumerate(zip_longest(grouped(found), grouped(expected))):
        assert one == other, f"line {number} is {one!r} instead of {other!r}"


def contents(records: Iterable[str]) -> list[str]:
    """The keys and values, without partitions and offsets."""
    return [it.split("\t", 2)[2] for it in records]
