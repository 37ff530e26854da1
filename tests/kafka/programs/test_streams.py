"""Kafka Streams through a rolling restart. Streams, the gateways and the agent have only the manual's rights."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from flights import FLIGHTS, assert_same, contents

from .commands import java, properties, while_running

SHAPE = {"brokers": 3, "gateways": 2, "tls": True}
LOG_JOINS = "-Dorg.slf4j.simpleLogger.log.org.apache.kafka.clients.consumer.internals.ConsumerCoordinator=info"


def start_streams(cluster, token, state):
    login = f'org.apache.kafka.common.security.plain.PlainLoginModule required username=any password="{token}";'
    settings = {
        "application.id": "counter",
        "bootstrap.servers": cluster.bootstrap,
        "state.dir": state,
        "num.stream.threads": 2,
        "commit.interval.ms": 2000,
        # Without the cache, each flight gives one count.
        "statestore.cache.max.bytes": 0,
        "security.protocol": "SASL_SSL",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": "ca.pem",
        "sasl.mechanism": "PLAIN",
        "sasl.jaas.config": login,
    }
    file = properties(cluster.directory / "streams.properties", settings)
    return cluster.start(
        "streams", [*java("streams"), LOG_JOINS, f"-Djava.io.tmpdir={file.parent}", "CountFlights", file]
    )


def start_agent(cluster):
    (cluster.directory / "agent.toml").write_text('compact.every = "5s"')
    return cluster.start_qute(f"agent --config agent.toml --listen {cluster.hosts[0]}:27793", "agent", user="agent")


def start_broker(cluster, number):
    cluster.start_broker(number)
    cluster.until_ready()


@contextmanager
def writing(cluster, flights):
    """Spreads the flights over 150 s, and writes the rest at once when the block ends."""
    producer = cluster.start_qute(r"produce flights -K \t")
    hurry = threading.Event()

    def feed():
        step = max(len(flights) // 1500, 1)
        for start in range(0, len(flights), step):
            producer.write(flights[start : start + step])
            hurry.wait(150 * step / len(flights))

    with ThreadPoolExecutor() as pool:
        feeding = pool.submit(feed)
        try:
            yield
        finally:
            hurry.set()
        feeding.result()
    producer.finish()


def until_counted(cluster, streams):
    """Waits for commits that cover the flights so far, which shows that the members have a coordinator."""
    written = sum(it["high_watermark"] for it in cluster.partitions("flights"))

    def are_counted():
        committed = Counter()
        for it in cluster.json("group lag counter"):
            committed[it["topic"]] += it["committed"] or 0
        return min(committed["flights"], committed["counter-planes-repartition"]) >= written

    while_running(streams, "Streams runs", lambda: streams.lines()[-1:] == ["RUNNING"])
    while_running(streams, f"{written} flights are counted", are_counted)


def assert_exact(cluster, flights):
    planes = Counter(it.split(",")[11] for it in flights)
    expected = (f"{plane}\t{count + 1}" for plane, total in planes.items() for count in range(total))
    assert_same(contents(cluster.read("counts")), expected)


def rebalances(streams):
    return streams.lines(), [it for it in streams.log().splitlines() if "Successfully joined group" in it]


def test_counts_are_exact_and_the_group_never_rebalances_while_all_processes_restart(cluster):
    cluster.add_user("gateway", "read group:kafka-gateways")
    cluster.add_user("agent")
    cluster.qute("acl grant-agent agent")
    rules = "read topic:flights", "write topic:counts", "all topic:counter-*", "read group:counter"
    token = cluster.add_user("counter", *rules)
    for number in range(2):
        cluster.gateways[number].stop()
        cluster.start_gateway(number, user="gateway")
    for topic in "flights", "counts":
        cluster.qute(f"topic create {topic} --partitions 4")
    agent = start_agent(cluster)
    cluster.write("flights", FLIGHTS[:100])
    streams = start_streams(cluster, token, "state")
    until_counted(cluster, streams)
    before = rebalances(streams)
    assert all(before)

    turns = [(it, partial(start_broker, cluster, number)) for number, it in cluster.brokers.items()]
    turns += [(agent, partial(start_agent, cluster))]
    turns += [(it, partial(cluster.start_gateway, number, user="gateway")) for number, it in cluster.gateways.items()]
    with writing(cluster, FLIGHTS[100:]):
        for process, start in turns:
            for step in process.stop, start:
                step()
                until_counted(cluster, streams)
                assert rebalances(streams) == before, f"the restart of {process.name} has caused a rebalance"
    until_counted(cluster, streams)
    assert rebalances(streams) == before
    streams.finish()
    assert_exact(cluster, FLIGHTS)

    # A new instance has only the changelog, which the agent has been compacting.
    assert all(it["high_watermark"] for it in cluster.partitions("counter-planes-changelog.snapshot"))
    cluster.write("flights", FLIGHTS[:1000])
    until_counted(cluster, start_streams(cluster, token, "new-state"))
    assert_exact(cluster, FLIGHTS + FLIGHTS[:1000])
