"""Three brokers and three gateways, which are killed while clients work."""

import random
import signal
import time

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient

from clients import Client, until_read
from cluster import DEADLINE_S, IS_FULL, RECORD_FORMAT, until
from flights import FLIGHTS, assert_same, contents

CLUSTER = "replicated_cluster"
KILLS, RECORDS_PER_KILL = (50, 20_000) if IS_FULL else (4, 2_000)
pytestmark = pytest.mark.release


def leading_broker(cluster, topic, partition):
    described = cluster.partitions(topic)[partition]
    [address] = [it["address"] for it in described["replicas"] if it["broker"] == described["leader"]]
    return cluster.seeds.index(address)


def until_gateways_agree(cluster, dead=0):
    heading = f" {3 - dead} brokers:"
    for address in cluster.listeners[dead:]:
        listing = ["kcat", "-L", "-m", str(DEADLINE_S), "-b", address]
        until("it lists all gateways", lambda listing=listing: heading in cluster.start("kcat", listing).finish())


def test_idempotent_records_are_stored_once_and_in_order_through_kills(cluster, topic):
    seed = random.getrandbits(32)
    print("seed", seed)
    dice = random.Random(seed)
    acknowledged = []

    def delivered(error, it):
        assert error is None
        acknowledged.append(f"{it.partition()}\t{it.offset()}\t\t{it.value().decode()}")

    def send(numbers):
        for number in numbers:
            producer.produce(topic, str(number), partition=number % 6, on_delivery=delivered)
            if number % 100 == 0:
                time.sleep(0.001)

    until_gateways_agree(cluster)
    settings = {"enable.idempotence": True, "reconnect.backoff.max.ms": 500, "log_level": 2}
    producer = Producer({"bootstrap.servers": cluster.bootstrap, **settings})
    reading = f"kcat -C -u -E -b {cluster.bootstrap} -t {topic} -o beginning -f {RECORD_FORMAT.replace('%v', '%s')}"
    reader = cluster.start("kcat", reading.split())
    for kill in range(KILLS):
        partition = dice.randrange(6)
        if kill % 2:
            victim = leading_broker(cluster, topic, partition)
            process, restart = cluster.brokers[victim], cluster.start_broker
        else:
            victim = producer.list_topics(topic, DEADLINE_S).topics[topic].partitions[partition].leader - 1
            process, restart = cluster.gateways[victim], cluster.start_gateway
        numbers = range(kill * RECORDS_PER_KILL, (kill + 1) * RECORDS_PER_KILL)
        cut = dice.randrange(RECORDS_PER_KILL // 4, RECORDS_PER_KILL)
        send(numbers[:cut])
        process.assert_running()
        process.kill()
        send(numbers[cut:])
        # Half of the victims stay away until others have taken their work.
        if kill % 4 < 2:
            assert producer.flush(DEADLINE_S) == 0
        restart(victim)
        assert producer.flush(DEADLINE_S) == 0
        cluster.until_ready()

    expected = [f"{it % 6}\t{it // 6}\t\t{it}" for it in range(KILLS * RECORDS_PER_KILL)]
    assert_same(cluster.read(topic), expected)
    assert_same(acknowledged, expected)
    until_read([reader], len(expected))
    assert_same(reader.lines(), expected)


def test_a_member_reads_on_and_commits_after_its_coordinator_is_killed(cluster, client, topic):
    until_gateways_agree(cluster)
    client.write(topic, FLIGHTS[:500])
    member = client.start("consume", topic)
    until_read([member], 500)
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 2})
    coordinator = admin.describe_consumer_groups([topic])[topic].result(DEADLINE_S).coordinator
    cluster.gateways[coordinator.id - 1].kill()
    cluster.write(topic, FLIGHTS[500:1000])
    until_read([member], 1000)
    until("all is committed", lambda: sum(it["committed"] or 0 for it in cluster.json(f"group lag {topic}")) == 1000)
    assert set(contents(member.stop())) == set(FLIGHTS[:1000])


def test_kafkajs_loses_nothing_when_gateways_die_during_a_send(cluster, topic):
    def until_stored(count):
        until("all is stored", lambda: set(contents(cluster.read(topic))) == set(FLIGHTS[:count]))

    until_gateways_agree(cluster)
    producer = Client("kafkajs", cluster).start("produce", topic)
    producer.write(FLIGHTS[:200])
    until_stored(200)
    for victim in range(2):
        end = 400 + 200 * victim
        cluster.gateways[victim].child.send_signal(signal.SIGSTOP)
        producer.write(FLIGHTS[end - 200 : end])
        until_gateways_agree(cluster, victim + 1)
        cluster.gateways[victim].kill()
        until_stored(end)
    producer.finish()
