"""Creates, grows and deletes topics."""

from ..calls.batches import Record
from ..calls.log import fill, list_offsets, produce, read
from ..calls.topics import COMPACT, create, declared, delete, grow, metadata, prepare
from ..catalog import each_version, sequence
from ..session import UNKNOWN_ID, Session


@each_version("CreateTopics")
def creation(s: Session) -> None:
    create(s, "$t", validate_only=True)
    metadata(s, "$t")
    create(s, "$t", "$bad name", configs={"retention.ms": "3600000"})
    create(s, "$t")
    create(s, "$t", validate_only=True)
    create(s, "$u", num_partitions=0)
    create(s, "$u", replication_factor=0)
    create(s, "$u", configs={"unknown": "1"})
    create(s, "$u", num_partitions=-1, replication_factor=-1, validate_only=True)


@sequence
def names(s: Session) -> None:
    longest = "$" + "n" * (249 - len(s.names.prefix))
    for name in ("", ".", "..", "$a/b", "$é", longest, longest + "n", "$Az09._-", "_$t", "-$t", ".$t", "$t.snapshot"):
        create(s, name, validate_only=True)
    create(s)
    create(s, "$a.b")
    create(s, "$a_b")


@sequence
def name_with_two_underscores(s: Session) -> None:
    name = "__debezium-heartbeat.$db"
    prepare(s, name)
    metadata(s, name)
    produce(s, Record(), topic=name)
    read(s, topic=name)
    delete(s, name)


@sequence
def sizes(s: Session) -> None:
    for count in (-2, 1025):
        create(s, "$t", num_partitions=count, validate_only=True)
    for factor in (-2, 2, 3, 5, 8):
        create(s, f"$r{factor}", replication_factor=factor)


@sequence
def assigned_replicas(s: Session) -> None:
    cases: list[dict[int, list[int]]] = [{0: [1], 1: [1]}, {1: [1]}, {0: [7]}, {0: [1, 1]}, {0: []}]
    for number, replicas in enumerate(cases):
        rows = [{"partition_index": partition, "broker_ids": it} for partition, it in replicas.items()]
        create(s, f"$t{number}", num_partitions=-1, replication_factor=-1, assignments=rows)
    create(s, "$both", assignments=[{"partition_index": 0, "broker_ids": [1]}])


@sequence
def existing_topic_with_other_settings(s: Session) -> None:
    prepare(s)
    for configs in ({"message.timestamp.type": "LogAppendTime"}, {"unknown": "1"}, {"retention.ms": "x"}, COMPACT):
        create(s, "$t", configs=configs)
    create(s, "$t", num_partitions=0)
    create(s, "$t", replication_factor=9)
    declared(s)


@each_version("DeleteTopics")
def deletion(s: Session) -> None:
    prepare(s)
    delete(s, "$t", "$missing", "$bad name")
    delete(s, "$t")
    metadata(s, "$t")


@sequence
def deletion_by_id(s: Session) -> None:
    prepare(s)
    known = s.topic_ids["$t"]
    cases = {"neither": (None, None), "both": ("$t", known), "an unknown id": (None, UNKNOWN_ID), "id": (None, known)}
    for label, (name, id) in cases.items():
        s.note("DeleteTopics", ("by", label), s.change("DeleteTopics", {"topics": [{"name": name, "topic_id": id}]}))


@sequence
def recreation(s: Session) -> None:
    prepare(s, configs={"retention.ms": "3600000"})
    fill(s, 2)
    read(s)
    delete(s, "$t")
    produce(s, Record())
    read(s)
    list_offsets(s, "latest")
    prepare(s)
    declared(s)
    produce(s, Record(value=b"new"))
    read(s)


@each_version("CreatePartitions")
def growth(s: Session) -> None:
    prepare(s)
    grow(s, 3, "$t", validate_only=True)
    grow(s, 2, "$t", "$missing")
    for count in (2, 1, 0, -1):
        grow(s, count, "$t")
    metadata(s, "$t")
    produce(s, Record(), partition=1)


@sequence
def growth_with_assigned_replicas(s: Session) -> None:
    prepare(s)
    for replicas in ([[1], [1]], [[7]], [[1, 1]], [[1]]):
        grow(s, 2, "$t", assignments=[{"broker_ids": it} for it in replicas], validate_only=True)


@sequence
def growth_of_a_table(s: Session) -> None:
    prepare(s, configs=COMPACT)
    grow(s, 2, "$t", validate_only=True)
    grow(s, 2, "$t")


@sequence
def repetitions(s: Session) -> None:
    prepare(s)
    create(s, "$u", "$u")
    grow(s, 2, "$t", "$t")
    delete(s, "$t", "$t")
