"""franz-go and its admin client, over TLS."""

import pytest

from clients import Client, until_read
from cluster import until
from flights import FLIGHTS, assert_same, contents

SHAPE = {"tls": True}


@pytest.fixture
def franz(cluster):
    token = cluster.add_user("franz", "all topic:flights", "all group:flights")

    def start(verb, **options):
        return Client("franz-go", cluster).start(verb, "flights", token=token, **options)

    assert start("create").finish() == ["flights"]
    return start


def test_each_codec_is_stored_once_through_a_kill_and_read_by_a_group(cluster, franz):
    flights = FLIGHTS[:1000]
    for codec in "gzip", "snappy", "lz4":
        franz("produce", codec=codec).finish(flights)
    producer = franz("produce", codec="zstd")
    producer.write(flights[:300])
    until("the producer has begun", lambda: len(cluster.read("flights")) == 3300)
    producer.write(flights[300:600])
    cluster.gateways[0].kill()
    cluster.start_gateway(0)
    producer.finish(flights[600:])
    assert_same(contents(cluster.read("flights")), 4 * flights)

    member = franz("consume")
    until_read([member], 4000)
    assert franz("describe").finish()[0].startswith("1 Stable 1 ")
    assert_same(member.stop(), cluster.read("flights"))
    assert franz("describe").finish() == ["1 Empty 0 4000"]
    franz("delete").finish()
    assert cluster.json("topic list") == []


def test_a_search_finds_the_first_record_at_or_after_each_time(franz):
    assert franz("search").finish() == list("001122334")


def test_a_consumer_starts_at_an_offset_with_a_leader_epoch(cluster, franz):
    cluster.write("flights", FLIGHTS[:10], "-p 0")
    assert franz("resume").finish() == [f"0\t5\t{FLIGHTS[5]}"]
