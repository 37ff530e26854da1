"""`send`, `enqueue` and `append_at`."""

import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

import qute_client
from apis import stored, texts
from qute_client import Conflict, NewRecord, NotWritten, Undelivered


def test_every_field_comes_back(qute, name):
    qute.create_topic(name, partitions=2)
    when = datetime(2013, 1, 1, 5, 17, 0, 123_000, timezone.utc)
    headers = [("a", b"1"), ("none", None), ("a", b"2")]
    written = qute.send(name, "größe", key="k", headers=headers, partition=1, timestamp=when)
    assert (written.partition, written.offset) == (1, 0)
    assert qute.send(name, headers={"b": "é"}, partition=1).offset == 1
    full, bare = stored(qute, name)
    assert (full.topic, full.partition, full.offset, full.key, full.text()) == (name, 1, 0, b"k", "größe")
    assert (full.headers, full.timestamp, full.attempt, full.dead_letter) == (headers, when, 1, None)
    assert (bare.key, bare.value, bare.header("b"), bare.header("a")) == (None, None, "é".encode(), None)
    assert abs(datetime.now(timezone.utc) - bare.timestamp) < timedelta(minutes=5)
    assert name in repr(full)


def test_values_are_copied_at_the_call(qute, topic):
    buffer = bytearray(b"abcd")
    for value in b"", b"\0\xff", buffer, memoryview(buffer)[::2]:
        qute.enqueue(topic, value)
    buffer[0] = 0
    documents = [None, 0, "", {"é": [1.5, True, 2**70]}]
    for document in documents:
        qute.enqueue(topic, json=document)
    qute.flush()
    records = stored(qute, topic)
    assert [it.value for it in records[:4]] == [b"", b"\0\xff", b"abcd", b"ac"]
    assert [it.json() for it in records[4:]] == documents


@pytest.mark.parametrize("zone", ["Asia/Shanghai", "Europe/London"])
def test_times_do_not_depend_on_the_local_zone(client, topic, monkeypatch, zone):
    twice = datetime(2021, 10, 31, 1, 30, tzinfo=ZoneInfo("Europe/London"))
    try:
        monkeypatch.setenv("TZ", zone)
        time.tzset()
        client.send(topic, "later", timestamp=twice, delay=timedelta(minutes=30))
        client.send(topic, "now", timestamp=twice.replace(fold=1), delay=0)
        found = [it.timestamp.isoformat() for it in stored(client, topic)]
        assert found == ["2021-10-31T00:30:00+00:00", "2021-10-31T01:30:00+00:00"]
        with client.consumer(topic, queue=topic) as jobs:
            assert next(jobs).text() == "now"
    finally:
        monkeypatch.undo()
        time.tzset()


@pytest.mark.parametrize("compression", ["lz4", "zstd"])
def test_close_delivers_what_lingers(api, cluster, client, name, compression):
    with api.client(cluster.bootstrap, linger=30, compression=compression, create_topics=2) as producer:
        for number in range(100):
            producer.enqueue(name, str(number), key="one")
    assert texts(stored(client, name)) == [str(it) for it in range(100)]
    assert len(client.describe_topic(name).partitions) == 2


def test_enqueue_waits_for_a_full_buffer_and_keeps_the_order(api, cluster, topic):
    with api.client(cluster.bootstrap, buffer_bytes=8 << 20, compression="lz4") as producer:
        for number in range(24):
            producer.enqueue(topic, bytes([number]) * 500_000)
        producer.flush()
        assert [it.value[0] for it in stored(producer, topic)] == list(range(24))


def test_threads_share_a_new_client(cluster, topic):
    with qute_client.Client(cluster.bootstrap) as client, ThreadPoolExecutor(8) as pool:
        offsets = list(pool.map(lambda it: client.send(topic, json=it).offset, range(80)))
        assert {it.json(): it.offset for it in stored(client, topic)} == dict(enumerate(offsets))


# The hashes of the key `foobar`.
@pytest.mark.parametrize("partitioner, hashed", [("murmur2", -790332482 & 0x7FFFFFFF), ("crc32", 0x9EF61F95)])
def test_kafka_partitioners_place_a_key_as_kafka_does(qute_cluster, partitioner, hashed):
    qute_cluster.create_topic("keys", partitions=31)
    assert qute_cluster.client(kafka_partitioner=partitioner).send("keys", key="foobar").partition == hashed % 31
    client = qute_cluster.client()
    client.create_topic("named", partitions=31, config={"partitioner": partitioner})
    assert client.send("named", key="foobar").partition == hashed % 31


def test_a_record_that_is_too_large_fails_alone(qute, topic):
    qute.enqueue(topic, "before")
    for write in qute.send, qute.enqueue:
        with pytest.raises(NotWritten) as raised:
            write(topic, bytes(1 << 20) + b"!")
        assert (raised.value.code, raised.value.retriable) == ("record_too_large", False)
        assert isinstance(raised.value.__cause__, qute_client.TooLarge)
    qute.send(topic, "after")
    assert texts(stored(qute, topic)) == ["before", "after"]


def test_without_a_broker_nothing_is_written(api, nowhere):
    with api.client(nowhere, delivery_timeout=0.1) as producer, pytest.raises(NotWritten) as raised:
        producer.send("jobs", "x")
    assert raised.value.retriable


@pytest.mark.parametrize("call", ["flush", "close"])
def test_writes_without_an_answer_are_reported_once(api, qute_cluster, call):
    qute_cluster.create_topic("jobs")
    with api.client(delivery_timeout=0.5) as producer:
        producer.describe_topic("jobs")
        qute_cluster.lose_answers(10**6, stored=True)
        producer.enqueue("jobs", "x")
        with pytest.raises(Undelivered, match="jobs"):
            getattr(producer, call)()


@pytest.mark.short("blocking")
def test_a_send_without_an_answer_may_be_written(api, qute_cluster):
    qute_cluster.create_topic("jobs")
    qute_cluster.lose_answers(10**6, stored=True)
    with api.client(delivery_timeout=1) as producer, pytest.raises(qute_client.MaybeWritten):
        producer.send("jobs", "x")
    assert texts(qute_cluster.records("jobs")) == ["x"]


def test_append_at_stores_all_or_nothing(qute, topic):
    assert qute.append_at(topic, 0, 0, iter(["a", NewRecord(json=1, key="k", headers={"h": "v"})])) == 2
    for offset in 1, 3:
        with pytest.raises(Conflict) as raised:
            qute.append_at(topic, 0, offset, ["late"])
        assert raised.value.end == 2
    with pytest.raises(NotWritten):
        qute.append_at(topic, 0, 2, ["small", bytes(2 << 20)])
    assert qute.append_at(topic, 0, 2, [b"b"]) == 3
    found = [(it.key, it.value, it.header("h")) for it in stored(qute, topic)]
    assert found == [(None, b"a", None), (b"k", b"1", b"v"), (None, b"b", None)]
