"""The manual's move from a real Kafka, and its way back."""

import time

from confluent_kafka import OFFSET_END, Producer, TopicPartition
from confluent_kafka.admin import AclBinding, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions

from cluster import DEADLINE_S, ROOT, TARGET, until
from flights import FLIGHTS

from .commands import while_running
from .endpoint import Endpoint, result
from .guide import MIRROR, OUTPUT, REVERSE, Guide

SHAPE = {"gateways": 2, "tls": True}
TOPICS = {
    "flights": (2, {"retention.ms": "2592000000", "flush.ms": "1000", "compression.type": "zstd"}),
    "prices": (3, {"cleanup.policy": "compact", "message.timestamp.after.max.ms": "60000"}),
    "emptied": (1, {"cleanup.policy": "compact,delete", "min.compaction.lag.ms": "1000"}),
    "payments": (1, {}),
    "stock.replica": (1, {}),
}


def start_kafka(cluster, address):
    # MirrorMaker syncs ACLs only if Kafka has an authorizer.
    authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    settings = authorizer, "super.users=User:ANONYMOUS", "group.initial.rebalance.delay.ms=0"
    script = ROOT / "tests/kafka/reference/kafka"
    cluster.start("kafka", ["env", f"CARGO_TARGET_DIR={TARGET}", script, "start", "kafka", address, *settings])
    kafka = Endpoint(address)
    assert kafka.topics() == {}
    return kafka


def flights(numbers):
    yesterday_ms = int(time.time() - 86_400) * 1000
    for number in numbers:
        key, value = FLIGHTS[number].split("\t")
        record = {"key": key if number % 7 else None, "value": b"\0\xff" + value.encode(), "partition": number % 2}
        yield record | {"timestamp": yesterday_ms - number, "headers": [("n", str(number)), ("n", None)]}


def prices(keys, value):
    return [{"key": str(it), "value": value, "partition": it % 3} for it in keys]


def trim(endpoint, topic, offset):
    result(endpoint.admin.delete_records([TopicPartition(topic, 0, offset)]))


def fill(kafka):
    """Trims and transactions give the copies other offsets than their originals."""
    for topic, shape in TOPICS.items():
        kafka.create(topic, *shape)
    result(kafka.admin.create_acls([AclBinding("topic", "flights", "literal", "User:shop", "*", "read", "allow")]))
    kafka.write("flights", flights(range(800)))
    kafka.write("prices", prices(range(30), "1") + prices(range(10), "2") + prices(range(20, 30), None))
    kafka.write("emptied", prices([0, 3], "1"))
    trim(kafka, "flights", 100)
    trim(kafka, "emptied", OFFSET_END)
    producer = Producer({**kafka.settings, "transactional.id": "payer"})
    producer.init_transactions(DEADLINE_S)
    for value, end in ("aborted", producer.abort_transaction), ("paid", producer.commit_transaction):
        producer.begin_transaction()
        producer.produce("payments", value)
        producer.flush(DEADLINE_S)
        end(DEADLINE_S)
    kafka.commit("planners", "flights", [400, 400])
    kafka.commit("planners", "emptied", [2])
    kafka.commit("connect-late", "flights", [250, 250])


def finish_move(guide, mirror, source, target, ends):
    """Returns the output of the check, whose verdict it confirms with another client."""

    def have_offsets():
        planners = target.offsets("planners")
        return [planners.get(("flights", it)) for it in range(2)] == ends

    def latest(endpoint):
        tables = [{record[0]: record for record in it} for it in endpoint.read("prices")]
        return [{key: record for key, record in it.items() if record[1]} for it in tables]

    while_running(mirror, "the topics exist", lambda: TOPICS.keys() <= target.topics().keys())
    assert all(target.topics()[it] == partitions for it, (partitions, _) in TOPICS.items()), mirror.log()
    while_running(mirror, "the planners have their offsets", have_offsets)
    while_running(
        mirror, "the rest is copied", lambda: any(target.read("payments")) and latest(target) == latest(source)
    )
    assert "Could not alter configuration" not in mirror.log()
    assert {it: target.configs(it) for it in TOPICS} == {it: configs for it, (_, configs) in TOPICS.items()}
    mirror.child.terminate()
    mirror.wait()
    # MirrorMaker may find no offset for a group that is behind. The manual then starts it at the beginning.
    late = target.offsets("connect-late")
    target.commit("connect-late", "flights", [late.get(("flights", it), 0) for it in range(2)])
    output = guide.check()

    for topic in "flights", "emptied", "payments":
        assert target.read(topic) == source.read(topic), topic
    assert target.read("flights", "planners") == [[], []]
    unread = [it.read("flights", "connect-late") for it in (source, target)]
    assert all(copy[-len(original) :] == original for original, copy in zip(*unread, strict=True))
    before, after = (sum(map(len, it)) for it in unread)
    assert f"group connect-late: {before} to read, and {after - before} to read again" in output
    return output


def spoil(source, target):
    """Returns what the check has to find. The counts of records stay equal."""
    source.create("forgotten", 1)
    result(source.admin.create_partitions([NewPartitions("emptied", 2)]))
    shorter = ConfigEntry("retention.ms", "864000000", incremental_operation=AlterConfigOpType.SET)
    result(target.admin.incremental_alter_configs([ConfigResource("topic", "flights", incremental_configs=[shorter])]))
    for endpoint, header in (source, "one"), (target, "other"):
        endpoint.write("payments", [{"value": "paid", "timestamp": 1, "headers": {"by": header}}])
    source.write("prices", prices([3], None))
    target.write("prices", prices([100], "1"))
    source.commit("planners", "flights", [449, 550])
    target.commit("planners", "flights", [400, 551])
    source.commit("new", "flights", [60])
    # As after a trial run: only the copy of the group has read this topic.
    target.commit("new", "payments", [1])
    # All that this group would miss is a deletion.
    source.commit("cache", "prices", [18])
    target.commit("cache", "prices", [len(target.read("prices")[0])])
    return {
        "topic forgotten is missing",
        "topic emptied has 1 partitions instead of 2",
        "topic flights has retention.ms=864000000 instead of 2592000000",
        "payments-0 lacks the record of offset 1",
        "prices-0 lacks the record of offset 18",
        "prices-1 has 1 keys too many",
        "group planners would skip offset 449 of flights-0",
        "group planners is beyond the end of flights-1",
        "group new has no offset for flights-0",
        "group new would skip offset 0 of payments-0",
        "group cache would skip offset 18 of prices-0",
    }


def test_records_configs_and_offsets_move_there_and_back_and_the_check_finds_each_difference(cluster):
    address = f"{cluster.hosts[0]}:27192"
    kafka = start_kafka(cluster, address)
    fill(kafka)
    guide = Guide(cluster, address)
    qute = Endpoint(cluster.bootstrap, cluster.directory / "ca.pem", guide.add_user())
    # MirrorMaker has to reset this config, and to create the other topics.
    qute.create("payments", 1, {"retention.ms": "86400000"})
    mirror = guide.start("mirror", MIRROR)
    while_running(mirror, "the copy begins", lambda: "flights" in qute.topics() and any(qute.read("flights")))
    kafka.write("flights", flights(range(800, 1000)))
    kafka.commit("planners", "flights", [500, 500])
    assert set(OUTPUT.splitlines()) <= set(finish_move(guide, mirror, kafka, qute, [400, 500]))

    qute.write("flights", flights(range(100)))
    qute.write("prices", prices([0], None) + prices([1], "3"))
    qute.commit("planners", "flights", [450, 550])
    qute.commit("connect-late", "flights", [300, 300])
    trim(qute, "flights", 50)
    cluster.qute("topic compact prices --yes --force")

    for topic in TOPICS:
        result(kafka.admin.delete_topics([topic]))
    until("Kafka has deleted the topics", lambda: not TOPICS.keys() & kafka.topics().keys())
    guide.start("sed", REVERSE).finish()
    output = finish_move(guide, guide.start("mirror", MIRROR), qute, kafka, [400, 550])
    assert any(it.startswith("groups that are not copied: ") and "qute-compact" in it for it in output), output
    assert {it for it in kafka.topics() if not it.endswith((".internal", "heartbeats")) and it[0] != "_"} == set(TOPICS)
    assert kafka.offsets("qute-compact") == {}

    expected = spoil(qute, kafka)
    assert guide.problems() == expected
