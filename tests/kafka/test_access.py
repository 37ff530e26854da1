"""TLS with SASL/PLAIN. The gateway has a broker's certificate here, whose rights no client may inherit."""

import re

import pytest

from cluster import until
from flights import FLIGHTS, assert_same, contents

CLUSTER = "tls_cluster"
pytestmark = pytest.mark.short("kcat")


def user(cluster, name, *rules):
    return cluster.add_user(name, *(f"{rule}:{name}" for rule in rules))


def until_logged(process, pattern):
    until(f"{process.name} logs {pattern}", lambda: re.search(pattern, process.log(), re.IGNORECASE))


def test_a_user_with_the_usual_rules_writes_and_reads(cluster, client, topic):
    token = user(cluster, topic, "write topic", "read topic", "read group")
    lines = FLIGHTS[:20_000]
    client.write(topic, lines, token=token)
    assert_same(contents(client.read(topic, len(lines), token=token)), lines)
    assert sum(it["committed"] for it in cluster.json(f"group lag {topic}")) == len(lines)


def test_a_user_without_a_rule_is_told_so(cluster, client, topic):
    token = user(cluster, topic, "read topic")
    producer = client.start("produce", topic, token=token)
    assert producer.wait(FLIGHTS[:1]) != 0
    until_logged(producer, "topic.?authorization")
    assert cluster.read(topic) == []
    until_logged(client.start("consume", topic, token=token), "group.?authorization|may not use group")


def test_a_removed_user_is_told_so(cluster, client, topic):
    token = user(cluster, topic, "read topic", "read group")
    cluster.qute(f"user remove {topic}")
    until_logged(client.start("consume", topic, token=token), "sasl.*authentication")
    assert token not in cluster.gateways[0].log()
