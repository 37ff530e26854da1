"""The loads with confluent-kafka."""

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from load import BATCH_RECORDS, BATCH_WAIT_S, PARTITIONS, Load

# Like Qute's producer, it is idempotent, buffers 64 MiB, and calls no Python code for a stored record.
PRODUCER = {
    "enable.idempotence": True,
    "socket.nagle.disable": True,
    "queue.buffering.max.kbytes": 65_536,
    "queue.buffering.max.messages": 1_000_000,
    "delivery.report.only.error": True,
    "sticky.partitioning.linger.ms": 10,
}
# By default, librdkafka stops fetching for a second whenever its queue is full.
CONSUMER = {
    "group.id": "unused",
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "socket.nagle.disable": True,
    "fetch.queue.backoff.ms": 5,
    "fetch.wait.max.ms": 10,
}


def fail(error: object, _: object) -> None:
    raise KafkaException(error)


def write(load: Load) -> None:
    topic = load.topic
    settings = {"bootstrap.servers": load.address, "on_delivery": fail, "linger.ms": 5}
    if load.verb == "send":
        # A report is what wakes `flush` at once.
        settings = {"bootstrap.servers": load.address, "delivery.report.only.error": False, "linger.ms": 0}
    producer = Producer({**PRODUCER, **settings, **load.properties})
    producer.list_topics(topic)
    for partition in range(PARTITIONS):
        producer.produce(topic, load.value, partition=partition)
    producer.flush()
    load.start()
    if load.verb == "send":
        for value in load.values():
            producer.produce(topic, value)
            producer.flush()
    else:
        for value in load.values():
            while True:
                try:
                    producer.produce(topic, value)
                    break
                except BufferError:
                    producer.poll(0.001)
        while producer.flush(0.001):
            pass
    load.finish()


def read(load: Load) -> None:
    left = load.bytes
    consumer = Consumer({"bootstrap.servers": load.address, **CONSUMER, **load.properties})
    consumer.list_topics(load.topic)
    consumer.assign([TopicPartition(load.topic, it, 0) for it in range(PARTITIONS)])
    assert len(consumer.consume(PARTITIONS, 30)) == PARTITIONS
    load.start()
    if load.verb == "records":
        while left > 0:
            if (message := consumer.poll(1)) is not None:
                left -= len(message.value() or b"")
    else:
        while left > 0:
            for message in consumer.consume(BATCH_RECORDS, BATCH_WAIT_S):
                left -= len(message.value() or b"")
    load.finish(left)
    consumer.close()


if __name__ == "__main__":
    load = Load()
    (write if load.verb in ("send", "enqueue") else read)(load)
