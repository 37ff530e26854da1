"""A gateway whose memory is held by batches that it cannot give up."""

import os
import signal

import pytest
from confluent_kafka import Producer

from cluster import DEADLINE_S, Cluster, until

PARTITIONS = 64


@pytest.mark.release
def test_gateway_warns_while_a_frozen_broker_holds_its_memory(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.gateways[0].stop()
        cluster.start_gateway(0, "--memory 64MiB")
        cluster.qute(f"topic create large --partitions {PARTITIONS}")
        # One connection cannot take all memory.
        producers, errors = [Producer({"bootstrap.servers": cluster.bootstrap}) for _ in range(PARTITIONS)], []

        def write(value):
            for partition, producer in enumerate(producers):
                producer.produce("large", value, partition=partition, on_delivery=lambda error, _: errors.append(error))

        write(b"first")
        assert not any(it.flush(DEADLINE_S) for it in producers)
        cluster.brokers[0].child.send_signal(signal.SIGSTOP)
        write(os.urandom(900_000))
        until("the gateway warns", lambda: "for memory that unanswered ones hold" in cluster.gateways[0].log())
        cluster.brokers[0].child.send_signal(signal.SIGCONT)
        assert not any(it.flush(DEADLINE_S) for it in producers)
        assert errors == [None] * 2 * PARTITIONS
