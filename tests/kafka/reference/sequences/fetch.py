"""Reads, searches by time, and deleted records."""

from ..answers import MINUTE_MS
from ..calls.batches import CODECS, Record, split, texts
from ..calls.log import (
    READER,
    TIMES,
    end_of_epoch,
    fetch,
    fetch_request,
    fill,
    list_offsets,
    only_partition,
    produce,
    read,
    trim,
)
from ..calls.topics import prepare
from ..catalog import each, each_version, sequence
from ..session import TIMEOUT_MS, Session


@each_version("Fetch")
def reads(s: Session) -> None:
    prepare(s)
    read(s)
    fill(s, 2, 2)
    for offset in (0, 3, 4, 5, -1):
        read(s, offset)
    read(s, 3, isolation_level=1)
    read(s, partition=1)
    read(s, topic="$missing")


@sequence
def byte_limits(s: Session) -> None:
    prepare(s)
    fill(s, 3)
    for limit in (0, 1):
        read(s, once=True, partition_max_bytes=limit)
        read(s, once=True, max_bytes=limit)
    read(s, partition_max_bytes=1)
    read(s, min_bytes=1 << 20, max_wait=50)
    read(s, min_bytes=0, max_wait=-1)


@sequence
def large_compressed_batch(s: Session) -> None:
    prepare(s)
    produce(s, *[Record(value=bytes(20_000))] * 20, codec="gzip")
    size = len(only_partition(fetch(s, 0, partition_max_bytes=100_000, max_bytes=100_000))["records"])
    s.note("Fetch", "of 100,000 bytes", {"is_within_the_limit": size <= 100_000})
    read(s, partition_max_bytes=100_000)


@sequence
def codec_of_batches(s: Session) -> None:
    prepare(s)
    produce(s, Record(value=bytes(200)), codec="gzip")
    [batch] = split(only_partition(fetch(s, 0))["records"])
    s.note("Fetch", "a batch's header", {"codec": CODECS[batch.compression_type], "leader_epoch": batch.leader_epoch})


@sequence
def long_poll(s: Session) -> None:
    prepare(s)
    s.send("Fetch", fetch_request(s, 0, max_wait=2 * TIMEOUT_MS), READER)
    produce(s, Record())
    records, _ = texts(s.names, only_partition(s.receive(READER))["records"], 0)
    s.note("Fetch", "has waited", {"records": records})


@sequence
def sessions(s: Session) -> None:
    prepare(s)
    read(s, session_epoch=0)
    read(s, session_id=12345, session_epoch=1)
    read(s, session_id=12345, session_epoch=-1)
    s.call("Fetch", "of nothing", fetch_request(s, 0, topics=[]))


@sequence
def leader_epochs(s: Session) -> None:
    prepare(s)
    fill(s, 1)
    for epoch in (0, 5):
        read(s, current_leader_epoch=epoch)
        list_offsets(s, "latest", current_leader_epoch=epoch)
        end_of_epoch(s, 0, current_leader_epoch=epoch)
    read(s, 1, last_fetched_epoch=0)


@each_version("OffsetForLeaderEpoch")
def ends_of_epochs(s: Session) -> None:
    prepare(s)
    end_of_epoch(s, 0)
    fill(s, 1, 3)
    for epoch in (0, -1, 5):
        end_of_epoch(s, epoch)
    end_of_epoch(s, 0, partition=1)
    end_of_epoch(s, 0, "$missing")


@each_version("ListOffsets")
def searches(s: Session) -> None:
    prepare(s)
    fill(s, 2, 2)
    for name in TIMES:
        list_offsets(s, name)
    for at in (-1, 10, 11, 31):
        list_offsets(s, at)
    list_offsets(s, "latest", isolation_level=1)
    list_offsets(s, "latest", partition_index=1)
    list_offsets(s, "latest", "$missing")


@sequence
def search_of_a_partition_twice(s: Session) -> None:
    prepare(s)
    list_offsets(s, "latest", topics=[{"name": "$t", "partitions": [{"partition_index": 0, "timestamp": -1}] * 2}])


@each(["new", "trimmed"])
def search_without_records(s: Session, case: str) -> None:
    prepare(s)
    if case == "trimmed":
        fill(s, 1, 3)
        trim(s, -1)
    for name in ("earliest", "latest"):
        list_offsets(s, name)
    list_offsets(s, 0)
    if case == "new":
        list_offsets(s, "newest")


@each(["none", "gzip"])
def search_in_an_unordered_batch(s: Session, codec: str) -> None:
    prepare(s)
    produce(s, *(Record(value=b"v" * 30, at_ms=it) for it in (4, 2, 8, 6, 8)), codec=codec)
    for at in range(1, 10):
        list_offsets(s, at)
    list_offsets(s, "newest")


@each([2000, 60 * MINUTE_MS])
def search_with_skewed_clocks(s: Session, skew_ms: int) -> None:
    prepare(s)
    with s.quiet():
        for number in range(30):
            produce(s, Record(at_ms=100 * number + number % 2 * skew_ms))
    for at in range(-500, 3500, 400):
        list_offsets(s, skew_ms + at)
    list_offsets(s, "newest")


@each_version("DeleteRecords")
def trimming(s: Session) -> None:
    prepare(s)
    trim(s, 0)
    fill(s, 2, 3)
    for offset in (2, 1, 7, -2):
        trim(s, offset)
    trim(s, 0, partition_index=1)
    trim(s, 0, "$missing")
    read(s, 1)
    read(s, 2)
    list_offsets(s, "earliest")
    list_offsets(s, 0)
    trim(s, -1)
    read(s, 6)
    produce(s, Record())


@sequence
def trimming_overtakes_a_reader(s: Session) -> None:
    prepare(s)
    fill(s, 10)
    read(s, once=True, partition_max_bytes=1)
    trim(s, 8)
    read(s, 1, resume=True)
