"""`qute dev --kafka`."""

import os

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, NewTopic

from clients import Client
from cluster import DEADLINE_S, program, until
from flights import FLIGHTS

LEVEL = "TEST_QUTE_FEATURE_LEVEL"


def start_dev(cluster, *variables):
    flags = f"dev --port {cluster.reserve_dev_port()} --data-dir dev{len(cluster.processes)} --kafka --kafka-port 0"
    dev = cluster.start("dev", ["env", *variables, program("qute"), *flags.split()])
    until("it prints both addresses", lambda: len(dev.lines()) == 2 or dev.assert_running())
    return dev, dev.lines()[1].removeprefix("kafka ")


def test_kcat_writes_and_reads_without_any_setup(cluster):
    dev, address = start_dev(cluster)
    Client("kcat", cluster).write("flights", FLIGHTS[:100], bootstrap=address)
    assert cluster.start("kcat", rf"kcat -C -e -b {address} -t flights -K \t".split()).finish() == FLIGHTS[:100]
    dev.stop()


def test_a_compacted_topic_is_refused_below_feature_level_4(cluster):
    if LEVEL.encode() not in program("qute").read_bytes():
        assert "TEST_QUTE_PROGRAMS" in os.environ, "the debug program cannot run at a lower level"
        pytest.skip("only debug programs can run at a lower level")
    _, address = start_dev(cluster, f"{LEVEL}=3")
    admin = AdminClient({"bootstrap.servers": address})
    created = admin.create_topics([NewTopic("prices", 1, config={"cleanup.policy": "compact"})])
    with pytest.raises(KafkaException, match="INVALID_CONFIG.*qute cluster finalize"):
        created["prices"].result(DEADLINE_S)
