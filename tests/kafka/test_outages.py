"""An idempotent producer of librdkafka writes through outages that outlast its `message.timeout.ms`.

`TEST_QUTE_OUTAGE_S=45,340 tests/kafka/run -s -k outage` runs the long outages, and prints the counts.
"""

import os
import time
from collections import Counter

import pytest
from confluent_kafka import Producer

from cluster import DEADLINE_S, Cluster

CLUSTER = "own_cluster"
CHOSEN = [int(it) for it in os.environ.get("TEST_QUTE_OUTAGE_S", "").split(",") if it]
LARGER = [] if CHOSEN else [pytest.mark.release]
RECORDS_PER_S = 5
# So many batches can reach a broker before the gateway misses an answer.
WINDOW = 5


@pytest.fixture
def own_cluster(tmp_path, brokers, gateways):
    with Cluster(tmp_path, brokers, gateways) as cluster:
        yield cluster


class Writer:
    """Writes rising numbers to each topic."""

    def __init__(self, cluster, topics, timeout_s):
        self.cluster, self.topics, self.sent = cluster, topics, 0
        self.acknowledged = {it: [] for it in topics}
        settings = {"enable.idempotence": True, "message.timeout.ms": timeout_s * 1000, "log_level": 2}
        self.producer = Producer({"bootstrap.servers": cluster.bootstrap, **settings})

    def delivered(self, error, record):
        if error is None:
            self.acknowledged[record.topic()].append(int(record.value()))

    def write(self, seconds):
        for _ in range(round(seconds * RECORDS_PER_S)):
            for topic in self.topics:
                self.producer.produce(topic, str(self.sent), partition=0, on_delivery=self.delivered)
            self.sent += 1
            time.sleep(1 / RECORDS_PER_S)
            self.producer.poll(0)

    def write_until_acknowledged(self):
        first, deadline = self.sent, time.monotonic() + DEADLINE_S
        while not all(it and it[-1] >= first for it in self.acknowledged.values()):
            assert time.monotonic() < deadline, "no new record is acknowledged"
            self.write(1 / RECORDS_PER_S)
        assert self.producer.flush(DEADLINE_S) == 0

    def stored(self, topic):
        stored = [int(it.split("\t")[3]) for it in self.cluster.read(topic)]
        counts = f"{self.sent} sent, {len(self.acknowledged[topic])} acknowledged, {len(stored)} stored"
        print(f"\n{topic}: {counts}, {len(stored) - len(set(stored))} duplicates")
        assert set(self.acknowledged[topic]) <= set(stored)
        return stored


def leader(cluster, topic):
    [partition] = cluster.partitions(topic)
    [address] = [it["address"] for it in partition["replicas"] if it["broker"] == partition["leader"]]
    return cluster.seeds.index(address)


def timeout_within(seconds):
    """The default of librdkafka, if the outage outlasts it."""
    return seconds * 2 // 3 if seconds <= 300 else 300


def write_through(writer, victims, seconds):
    """Returns the first record of the outage."""
    writer.write_until_acknowledged()
    first = writer.sent
    for victim in victims:
        writer.cluster.brokers[victim].kill()
    writer.write(seconds)
    if not CHOSEN:
        # librdkafka also repeats a batch that expires between its commit and its answer, which no server can prevent.
        # On a busy machine that would happen now and then, so all records expire first.
        assert writer.producer.flush(DEADLINE_S) == 0
    for victim in victims:
        writer.cluster.start_broker(victim)
    if not CHOSEN:
        writer.cluster.until_ready()
    writer.write_until_acknowledged()
    return first


@pytest.mark.parametrize("seconds", CHOSEN or [5])
@pytest.mark.parametrize(
    ("brokers", "gateways"), [(1, 1), *(pytest.param(*it, marks=LARGER) for it in [(1, 2), (3, 1), (3, 2)])]
)
def test_an_outage_stores_no_record_twice(cluster, brokers, gateways, seconds):
    cluster.qute("topic create numbers --partitions 1")
    writer = Writer(cluster, ["numbers"], timeout_within(seconds))
    # A leader that survives without its quorum is the harder case, because it still takes batches.
    victims = set(range(brokers)) - {leader(cluster, "numbers")} or {0}
    first = write_through(writer, victims, seconds)
    stored = writer.stored("numbers")
    excused = range(first, first + WINDOW) if brokers > 1 else []
    others = [it for it in stored if it not in excused]
    assert others == sorted(set(others))
    assert max(Counter(stored).values()) <= 2


@pytest.mark.parametrize("seconds", CHOSEN or [15])
@pytest.mark.parametrize(("brokers", "gateways"), [pytest.param(3, 1, marks=LARGER)])
def test_an_outage_of_one_partition_holds_up_no_other(cluster, brokers, gateways, seconds):
    cluster.qute("topic create healthy --partitions 1")
    cluster.qute("topic create single --partitions 1 --replicas 1")
    writer = Writer(cluster, ["single", "healthy"], timeout_within(seconds))
    write_through(writer, [leader(cluster, "single")], seconds)
    assert writer.stored("healthy") == writer.acknowledged["healthy"] == list(range(writer.sent))
