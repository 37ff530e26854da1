"""The loads with the blocking client, at its defaults."""

from qute_client import Client

from load import BATCH_RECORDS, BATCH_WAIT_S, PARTITIONS, Load


def write(load: Load) -> None:
    topic = load.topic
    with Client(load.address) as client:
        for partition in range(PARTITIONS):
            client.send(topic, load.value, partition=partition)
        load.start()
        if load.verb == "send":
            for value in load.values():
                client.send(topic, value)
        else:
            for value in load.values():
                client.enqueue(topic, value)
            client.flush()
        load.finish()


def read(load: Load) -> None:
    left = load.bytes
    with Client(load.address) as client, client.consumer(load.topic) as consumer:
        for _ in range(PARTITIONS):
            assert consumer.poll(30) is not None
        load.start()
        if load.verb == "records":
            for record in consumer:
                left -= len(record.value or b"")
                if left <= 0:
                    break
        else:
            for batch in consumer.batches(BATCH_RECORDS, BATCH_WAIT_S):
                for record in batch:
                    left -= len(record.value or b"")
                if left <= 0:
                    break
        load.finish(left)


if __name__ == "__main__":
    load = Load()
    (write if load.verb in ("send", "enqueue") else read)(load)
