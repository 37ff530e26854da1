"""The admin clients."""

import pytest

from clients import Client, until_shared
from cluster import until
from flights import FLIGHTS

pytestmark = pytest.mark.short("confluent-kafka")


@pytest.mark.without("kcat")
def test_a_topic_is_created_with_its_settings_and_listed(cluster, client, name):
    assert name in client.start("create", name).finish()
    assert len(cluster.partitions(name)) == 3
    assert cluster.json(f"topic config {name} retention_ms")[0]["value"] == "3600000"


@pytest.mark.without("kcat")
def test_groups_of_kafka_and_rust_are_described(cluster, client, topic):
    def described():
        return client.start("describe", topic).finish()

    cluster.write(topic, FLIGHTS[:100])
    cluster.read(topic, f"-g {topic}")
    assert described() == ["1 Empty 0 100"]

    member = cluster.start_qute(f"consume {topic} -g {topic}")
    until("the Rust member has joined", lambda: cluster.json(f"group describe {topic}")["state"] == "stable")
    assert described() == ["1 Stable 1 100"]
    member.stop()

    member = Client("kcat", cluster).start("consume", topic)
    until_shared([member])
    assert described() == ["1 Stable 1 100"]
    assert member.stop() == []
    assert described() == ["1 Empty 0 100"]


@pytest.mark.without("kcat", "aiokafka")
def test_a_group_and_a_topic_are_deleted(cluster, client, topic):
    cluster.write(topic, FLIGHTS[:100])
    Client("kcat", cluster).read(topic, 100)
    client.start("delete", topic).finish()
    assert topic not in [it["name"] for it in cluster.json("group list") + cluster.json("topic list")]
