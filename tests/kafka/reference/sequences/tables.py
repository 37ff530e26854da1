"""Compacted topics."""

from ..calls.batches import Record
from ..calls.log import fill, list_offsets, produce, read, trim
from ..calls.topics import COMPACT, amend, create, declared, delete, grow, list_topics, prepare, replace
from ..catalog import each, sequence
from ..session import Session

DAY = "86400000"


def write_and_compact(s: Session) -> None:
    produce(s, Record(b"a", b"1"), Record(b"a", b"2"), Record(b"b", b"1"), Record(b"b", None))
    s.server.compact(s.names.expand("$t"))


def read_table(s: Session) -> None:
    with s.quiet():
        records = read(s)
    last = {it.partition(":")[2].partition("=")[0]: it for it in records}
    s.note("Fetch", "the last record of each key", {"records": sorted(last.values())})


@each(["compact", "compact,delete"])
def rules(s: Session, policy: str) -> None:
    prepare(s, configs={"cleanup.policy": policy})
    declared(s)
    produce(s, Record(), Record(None), Record(None))
    produce(s, Record(b""), Record(value=None))
    read(s)
    trim(s, 1)
    list_offsets(s, "earliest")


@sequence
def deletions_are_kept(s: Session) -> None:
    prepare(s, configs={**COMPACT, "delete.retention.ms": DAY, "retention.ms": "1000"})
    write_and_compact(s)
    read_table(s)
    read(s, 3)
    list_offsets(s, "earliest")
    list_topics(s)


@sequence
def updates_are_kept(s: Session) -> None:
    prepare(s, configs={**COMPACT, "min.compaction.lag.ms": DAY})
    write_and_compact(s)
    read(s)


@sequence
def change_of_policy_keeps_keys(s: Session) -> None:
    prepare(s, configs=COMPACT)
    write_and_compact(s)
    for policy in ("compact,delete", "compact"):
        amend(s, "set", {"cleanup.policy": policy, "retention.ms": "-1"})
        read_table(s)


@each(["grown", "trimmed", "keyless"])
def used_topic_becomes_compacted(s: Session, case: str) -> None:
    prepare(s)
    fill(s, 1, 2)
    match case:
        case "grown":
            grow(s, 2, "$t")
        case "trimmed":
            trim(s, 1)
        case "keyless":
            produce(s, Record(None))
    amend(s, "set", COMPACT, validate_only=True)
    amend(s, "set", COMPACT)
    list_offsets(s, "earliest")
    read(s, 1)
    if case != "grown":
        produce(s, Record(None))


@sequence
def recreation(s: Session) -> None:
    prepare(s, configs=COMPACT)
    write_and_compact(s)
    delete(s, "$t")
    prepare(s, configs=COMPACT)
    read(s)
    write_and_compact(s)
    read_table(s)


@sequence
def name_of_the_snapshots(s: Session) -> None:
    prepare(s, configs=COMPACT)
    create(s, "$t.snapshot")


@sequence
def policy_is_left_out(s: Session) -> None:
    prepare(s, configs=COMPACT)
    fill(s, 1)
    replace(s, {})
