"""The verbs of job.py with kafka-python."""

import logging
from contextlib import closing

from kafka import ConsumerRebalanceListener, KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor

import job
from job import GROUP, OPTIONS, TOPIC

logging.basicConfig(level=logging.WARNING)
# It warns whenever the machine is busy.
logging.getLogger("kafka.net.selector").setLevel(logging.ERROR)
SETTINGS = {"bootstrap_servers": job.BOOTSTRAP.split(",")}
if "cooperative" in OPTIONS:
    SETTINGS["partition_assignment_strategy"] = [CooperativeStickyAssignor]
if job.TOKEN:
    SETTINGS |= {
        "security_protocol": "SASL_SSL",
        "ssl_cafile": "ca.pem",
        "sasl_mechanism": "PLAIN",
        "sasl_plain_username": "any",
        "sasl_plain_password": job.TOKEN,
    }


class Listener(job.Listener, ConsumerRebalanceListener):
    pass


def produce():
    with closing(KafkaProducer(**SETTINGS, compression_type=OPTIONS.get("codec"))) as producer:
        for sent in [producer.send(TOPIC, value, key) for key, value in job.records()]:
            sent.get()


def consume():
    consumer = KafkaConsumer(
        **SETTINGS, group_id=GROUP, group_instance_id=OPTIONS.get("instance"), auto_offset_reset="earliest"
    )
    consumer.subscribe([TOPIC], listener=Listener())
    while not job.stopped.is_set():
        for records in consumer.poll(200).values():
            for it in records:
                job.print_record(it.partition, it.offset, it.key, it.value)
    consumer.close()


def transact():
    with job.timed():
        producer = KafkaProducer(**SETTINGS, transactional_id="refused")
        producer.init_transactions()


def create():
    with closing(KafkaAdminClient(**SETTINGS)) as admin:
        admin.create_topics({TOPIC: {"num_partitions": 3, "configs": job.RETENTION}})
        print(*admin.list_topics(), sep="\n")


def describe():
    with closing(KafkaAdminClient(**SETTINGS)) as admin:
        listed = [it["group_id"] for it in admin.list_groups()]
        group = admin.describe_groups([GROUP])[GROUP]
        offsets = admin.list_group_offsets(GROUP)[GROUP].values()
        print(listed.count(GROUP), group["group_state"], len(group["members"]), sum(it.offset for it in offsets))


def delete():
    with closing(KafkaAdminClient(**SETTINGS)) as admin:
        admin.delete_groups([GROUP])
        admin.delete_topics([TOPIC])


globals()[job.VERB]()
