"""The verbs of job.py with confluent-kafka."""

import signal
import sys
from contextlib import closing

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import job
from job import GROUP, OPTIONS, TOPIC

# Then the program ends, and its test starts it again.
OFFSETS_LIMIT_S = 30
SETTINGS = {"bootstrap.servers": job.BOOTSTRAP}
for option, setting in [
    ("codec", "compression.type"),
    ("commits", "enable.auto.commit"),
    ("idempotent", "enable.idempotence"),
    ("instance", "group.instance.id"),
    ("isolation", "isolation.level"),
    ("protocol", "group.protocol"),
]:
    if option in OPTIONS:
        SETTINGS[setting] = OPTIONS[option]
if "cooperative" in OPTIONS:
    SETTINGS["partition.assignment.strategy"] = "cooperative-sticky"
if job.TOKEN:
    SETTINGS |= {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": "ca.pem",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "any",
        "sasl.password": job.TOKEN,
    }


def delivered(error, _):
    if error:
        raise KafkaException(error)


def produce():
    producer = Producer(SETTINGS)
    for key, value in job.records():
        while len(producer) > 50_000:
            producer.poll(0.1)
        producer.produce(TOPIC, value, key, on_delivery=delivered)
    producer.flush()


def consume():
    consumer = Consumer({**SETTINGS, "group.id": GROUP, "auto.offset.reset": "earliest"})
    consumer.subscribe(
        [TOPIC],
        on_assign=lambda _, partitions: job.log_rebalance("assign", partitions),
        on_revoke=lambda _, partitions: job.log_rebalance("revoke", partitions),
    )
    while not job.stopped.is_set():
        if (record := consumer.poll(0.2)) is None:
            continue
        if record.error():
            print(record.error(), file=sys.stderr)
        else:
            job.print_record(record.partition(), record.offset(), record.key(), record.value())
    consumer.close()


def transactional_producer() -> Producer:
    settings = {"transactional.id": GROUP, "transaction.timeout.ms": job.TIMEOUT_MS}
    # After a second bootstrap, it would wait for ever to send offsets to a broker that it has dropped, also with Kafka.
    producer = Producer(SETTINGS | settings | {"metadata.recovery.strategy": "none"})
    # Otherwise it learns of the topic only with its next periodic scan.
    producer.list_topics(TOPIC)
    producer.init_transactions()
    return producer


def transact() -> None:
    producer = transactional_producer()
    for command in job.commands():
        match command:
            case ["send", topic, value]:
                producer.produce(topic, value, "key", on_delivery=delivered)
                producer.flush()
            case ["offset", number]:
                with closing(Consumer({**SETTINGS, "group.id": GROUP})) as consumer:
                    offsets = [TopicPartition(TOPIC, 0, int(number))]
                    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
            case [step]:
                getattr(producer, f"{step}_transaction")()


def copy() -> None:
    producer = transactional_producer()
    settings = {"group.id": GROUP, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    settings |= {"session.timeout.ms": job.SESSION_MS, "heartbeat.interval.ms": job.HEARTBEAT_MS}
    with closing(Consumer(SETTINGS | settings)) as consumer:
        consumer.subscribe([TOPIC])
        while True:
            if not (records := [it for it in consumer.consume(job.RECORDS_PER_TRANSACTION, 0.2) if not it.error()]):
                continue
            member = consumer.consumer_group_metadata()
            producer.begin_transaction()
            for it in records:
                producer.produce(OPTIONS["to"], it.value().lower(), it.key(), on_delivery=delivered)
            producer.flush()
            offsets = {it.partition(): TopicPartition(TOPIC, it.partition(), it.offset() + 1) for it in records}
            # librdkafka can wait for ever, whatever its timeout, for a cached coordinator that it has dropped.
            signal.alarm(OFFSETS_LIMIT_S)
            producer.send_offsets_to_transaction(list(offsets.values()), member)
            signal.alarm(0)
            job.hold()
            producer.commit_transaction()


def create():
    admin = AdminClient(SETTINGS)
    admin.create_topics([NewTopic(TOPIC, 3, config=job.RETENTION)])[TOPIC].result()
    print(*admin.list_topics().topics, sep="\n")


def describe():
    admin = AdminClient(SETTINGS)
    listed = [it.group_id for it in admin.list_consumer_groups().result().valid]
    group = admin.describe_consumer_groups([GROUP])[GROUP].result()
    offsets = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(GROUP)])[GROUP].result().topic_partitions
    print(listed.count(GROUP), group.state.name.title(), len(group.members), sum(it.offset for it in offsets))


def delete():
    admin = AdminClient(SETTINGS)
    admin.delete_consumer_groups([GROUP])[GROUP].result()
    admin.delete_topics([TOPIC])[TOPIC].result()


globals()[job.VERB]()
