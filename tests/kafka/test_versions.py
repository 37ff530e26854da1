"""Clients that are pinned to the protocol of an old Kafka fail within five seconds, with a cause."""

import time
from contextlib import closing, contextmanager

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.admin import ConfigResource
from kafka.errors import UnsupportedVersionError

from cluster import DEADLINE_S, IS_FULL

RELEASES = [(0, 8, 2), (0, 9), (0, 10), (0, 10, 2)]
# With a fallback from 0.10 on, librdkafka asks for the versions anyway.
PINNED = {"api.version.request": "false", "broker.version.fallback": "0.9.0"}


@contextmanager
def refused_in_time(cluster, request):
    began, logged = time.monotonic(), len(cluster.gateways[0].log())
    yield
    # Only the full run has release programs and the machine to itself.
    assert time.monotonic() - began < (5 if IS_FULL else DEADLINE_S)
    assert f"of {request} is not offered" in cluster.gateways[0].log()[logged:]


@contextmanager
def pinned_consumer(topic, **settings):
    with closing(KafkaConsumer(**settings)) as consumer:
        # With an `api_version`, it bootstraps in the background, and never asks for a topic subscribed meanwhile.
        consumer.bootstrap(DEADLINE_S * 1000)
        consumer.subscribe([topic])
        yield consumer


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_pinned_kafka_python_raises_the_cause(cluster, topic, release):
    settings = {"bootstrap_servers": cluster.bootstrap, "api_version": release}
    with (
        closing(KafkaProducer(**settings)) as producer,
        refused_in_time(cluster, "Produce"),
        pytest.raises(UnsupportedVersionError),
    ):
        producer.send(topic, b"old").get(DEADLINE_S)
    with (
        pinned_consumer(topic, **settings) as consumer,
        refused_in_time(cluster, "Fetch"),
        pytest.raises(UnsupportedVersionError),
    ):
        consumer.poll(DEADLINE_S * 1000)
    assert not cluster.read(topic)


def test_pinned_admin_client_raises_the_cause(cluster, topic):
    for release, request, call in [
        ((0, 10, 1), "DeleteTopics", lambda it: it.delete_topics([topic])),
        (
            (0, 10, 2),
            "CreateTopics",
            lambda it: it.create_topics({"new": {"num_partitions": 1, "replication_factor": 1}}),
        ),
    ]:
        with (
            closing(KafkaAdminClient(bootstrap_servers=cluster.bootstrap, api_version=release)) as admin,
            refused_in_time(cluster, request),
            pytest.raises(UnsupportedVersionError),
        ):
            call(admin)


def test_client_pinned_to_the_oldest_offered_release_works(cluster, name):
    cluster.qute(f"topic create {name} --partitions 1 --config retention_ms=3600000")
    settings = {"bootstrap_servers": cluster.bootstrap, "api_version": (0, 11)}
    with closing(KafkaProducer(**settings)) as producer:
        producer.send(name, b"new").get(DEADLINE_S)
    with pinned_consumer(name, **settings, auto_offset_reset="earliest") as consumer:
        [[record]] = consumer.poll(DEADLINE_S * 1000).values()
        assert record.value == b"new"
    with closing(KafkaAdminClient(**settings)) as admin:
        configs = admin.describe_configs([ConfigResource("TOPIC", name)], config_filter="all")["topic"][name]
    assert configs["retention.ms"]["value"] == "3600000"
    assert [configs[it]["is_default"] for it in ("retention.ms", "retention.bytes")] == [False, True]


def test_pinned_confluent_kafka_reports_the_cause(cluster, topic):
    settings, errors = {"bootstrap.servers": cluster.bootstrap, **PINNED}, []
    with refused_in_time(cluster, "Produce"):
        producer = Producer(settings)
        producer.produce(topic, b"old", on_delivery=lambda error, _: errors.append(error))
        producer.flush(DEADLINE_S)
    with closing(Consumer({**settings, "group.id": topic})) as consumer, refused_in_time(cluster, "Fetch"):
        consumer.assign([TopicPartition(topic, 0)])
        errors.append(consumer.poll(DEADLINE_S).error())
    assert [it.code() for it in errors] == [KafkaError.UNSUPPORTED_VERSION] * 2


def test_pinned_kcat_exits_with_the_cause(cluster, topic):
    command = ["kcat", "-b", cluster.bootstrap, *(f"-X{name}={value}" for name, value in PINNED.items())]
    for request, flags in [("Produce", ["-P", "-t"]), ("Fetch", ["-C", "-t"]), ("Fetch", ["-G", topic])]:
        with refused_in_time(cluster, request):
            kcat = cluster.start("kcat", [*command, *flags, topic])
            assert kcat.wait(["old"]) != 0
        assert "API version not supported" in kcat.log()
