"""Writes, reads, searches and trims partitions."""

from typing import Any

from ..answers import short
from ..session import TIMEOUT_MS, UNKNOWN_ID, Session, errors
from ..wire import Message
from .batches import Record, build, texts

TIMES = {"latest": -1, "earliest": -2, "newest": -3, "earliest local": -4, "unknown": -99}
READER = "reader"


def produce_request(batch: bytes | None, topic: str = "$t", partition: int = 0, acks: int = -1) -> Message:
    rows = [{"name": topic, "partition_data": [{"index": partition, "records": batch}]}]
    return {"acks": acks, "timeout": TIMEOUT_MS, "topic_data": rows}


def produce_bytes(s: Session, label: object, batch: bytes | None, **fields: Any) -> None:
    s.call("Produce", (label, fields), produce_request(batch, **fields))


def produce(s: Session, *records: Record, codec: str = "none", **fields: Any) -> None:
    label = [it.text(f"T{it.at_ms:+}") for it in records]
    produce_bytes(s, label if codec == "none" else (label, codec), build(s.names, records, codec), **fields)


def fill(s: Session, batches: int, size: int = 1, **fields: Any) -> None:
    """The record at offset n gets the time T + 10 n."""
    with s.quiet():
        for first in range(0, batches * size, size):
            produce(s, *(Record(at_ms=10 * it) for it in range(first, first + size)), **fields)


def init_producer(s: Session, label: object = (), **fields: Any) -> int:
    request = {"transactional_id": None, "transaction_timeout": TIMEOUT_MS, **fields}
    return int(s.call("InitProducerId", label or fields, request)["producer_id"])


def produce_once(s: Session, producer: int, sequence: int, epoch: int = 0, count: int = 1, **fields: Any) -> None:
    records = [Record(value=b"%d.%d" % (epoch, sequence + it)) for it in range(count)]
    label = (s.names.reduce(producer, "producer_id"), {"epoch": epoch, "sequence": sequence, "count": count})
    produce_bytes(s, label, build(s.names, records, "none", producer, epoch, sequence), **fields)


def fetch_request(s: Session, offset: int, topic: str = "$t", **fields: Any) -> Message:
    row = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20, **fields}
    rows = [{"topic": topic, "topic_id": s.topic_ids.get(topic, UNKNOWN_ID), "partitions": [row]}]
    return {"max_wait": 0, "min_bytes": 1, "topics": rows, "forgotten_topics_data": [], **fields}


def only_partition(response: Message) -> Message:
    [topic] = response["responses"]
    partition: Message = topic["partitions"][0]
    return partition


def fetch(s: Session, offset: int, **fields: Any) -> Message:
    """The first answer that has records, an error, or the end of the log."""

    def is_final(response: Message) -> bool:
        if errors(response):
            return True
        rows = [it for topic in response["responses"] for it in topic["partitions"]]
        return any(it["records"] or 0 <= it["high_watermark"] <= offset for it in rows)

    return s.ask("Fetch", fetch_request(s, offset, **fields), is_final, READER)


def read(s: Session, offset: int = 0, *, once: bool = False, resume: bool = False, **fields: Any) -> list[str]:
    """Fetches up to the end of the log, and notes that as one answer: a server may divide the records as it likes."""
    if not resume:
        s.disconnect(READER)
    records: list[str] = []
    position = offset
    while not errors(response := fetch(s, position, **fields)):
        partition = only_partition(response)
        found, following = texts(s.names, partition["records"], position)
        records += found
        partition["records"] = records if len(records) <= 12 else [records[0], short(" ".join(records)), records[-1]]
        if once or following == position or following >= partition["high_watermark"]:
            break
        position = following
    s.note("Fetch", ("once from" if once else "from", offset, fields), response)
    return records


def list_offsets(s: Session, when: str | int, topic: str = "$t", **fields: Any) -> None:
    timestamp, label = (TIMES[when], when) if isinstance(when, str) else (s.names.origin_ms + when, f"T{when:+}")
    rows = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": timestamp, **fields}]}]
    s.call("ListOffsets", (topic, label, fields), {"replica_id": -1, "isolation_level": 0, "topics": rows, **fields})


def trim(s: Session, offset: int, topic: str = "$t", **fields: Any) -> None:
    rows = [{"name": topic, "partitions": [{"partition_index": 0, "offset": offset, **fields}]}]
    s.call("DeleteRecords", (topic, "before", offset, fields), {"topics": rows, "timeout": TIMEOUT_MS})


def end_of_epoch(s: Session, epoch: int, topic: str = "$t", **fields: Any) -> None:
    rows = [{"topic": topic, "partitions": [{"partition": 0, "leader_epoch": epoch, **fields}]}]
    s.call("OffsetForLeaderEpoch", (topic, epoch, fields), {"replica_id": -1, "topics": rows})
