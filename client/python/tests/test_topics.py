"""The administration of topics."""

import pytest

import qute_client


def test_a_topic_is_created_altered_and_deleted(qute, name):
    created = qute.create_topic(name, partitions=2, replicas=1, config={"retention_ms": "1h", "retention_bytes": -1})
    assert (created.name, [it.partition for it in created.partitions]) == (name, [0, 1])
    assert all(it.leader is not None for it in created.partitions)
    assert created.config["retention_ms"] == "3600000"
    assert qute.describe_topic(name).id == created.id
    assert name in [it.name for it in qute.list_topics()]

    config = qute.alter_topic(name, {"retention_ms": None, "retention_bytes": 1 << 30}).config
    assert config["retention_bytes"] == str(1 << 30) and config.get("retention_ms") != "3600000"

    qute.delete_topic(name)
    for call in qute.describe_topic, qute.delete_topic:
        with pytest.raises(qute_client.NotFound, match=name) as raised:
            call(name)
        assert (raised.value.code, raised.value.retriable) == ("unknown_topic", False)


@pytest.mark.short("asyncio")
def test_a_topic_grows(qute, topic):
    assert len(qute.grow_topic(topic, 2).partitions) == 2
    assert qute.send(topic, partition=1).offset == 0


def test_an_existing_topic_is_left_alone(qute, topic):
    with pytest.raises(qute_client.Exists):
        qute.create_topic(topic, partitions=2)
    assert len(qute.create_topic(topic, partitions=2, exist_ok=True).partitions) == 1
    with pytest.raises(qute_client.Invalid, match="retension_ms"):
        qute.alter_topic(topic, {"retension_ms": 1})
