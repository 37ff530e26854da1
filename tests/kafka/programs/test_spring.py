"""Spring Boot with declared topics, a listener, retries and dead letters."""

from flights import FLIGHTS, contents

from .commands import java, while_running
from .endpoint import Endpoint


def test_each_flight_departs_or_becomes_a_dead_letter(cluster):
    flights = FLIGHTS[:1000]
    cancelled = [it for it in flights if it.split(",")[3] == "NA"]
    departed = [it for it in flights if it not in cancelled]
    retried = [it for it in departed if it.split(",")[13] == "MIA"]
    assert cancelled and retried
    expected = {"departed": departed, "flights-retry": retried + 2 * cancelled, "flights-dlt": cancelled}

    # Spring has to grow and alter this topic, and to create the others.
    cluster.qute("topic create departed --partitions 2")
    settings = (
        f"bootstrap-servers={cluster.bootstrap} consumer.auto-offset-reset=earliest admin.modify-topic-configs=true"
    )
    flags = [f"--spring.kafka.{it}" for it in settings.split()]
    spring = cluster.start("spring", [*java("spring"), "Departures", "--logging.level.root=warn", *flags])
    while_running(spring, "Spring has started", lambda: "ready" in spring.lines())
    cluster.write("flights", flights)
    while_running(spring, "all is handled", lambda: all(len(cluster.read(it)) >= len(expected[it]) for it in expected))
    spring.finish()

    for topic, lines in expected.items():
        assert sorted(contents(cluster.read(topic))) == sorted(lines), topic
    qute = Endpoint(cluster.bootstrap)
    for partition in qute.read("flights-dlt"):
        assert all(b"not departed" in dict(headers)["kafka_exception-message"] for *_, headers in partition)
    assert sum(qute.offsets("departures").values()) == len(flights)
    assert qute.topics() == {"flights": 3, "flights-retry": 3, "flights-dlt": 3, "departed": 4}
    assert qute.configs("departed") == {"cleanup.policy": "compact,delete", "compression.type": "zstd"}
