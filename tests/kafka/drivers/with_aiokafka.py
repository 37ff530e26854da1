"""The verbs of job.py with aiokafka, which cannot delete a group."""

import asyncio
import ssl
import sys
from contextlib import asynccontextmanager

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener
from aiokafka.admin import AIOKafkaAdminClient, NewTopic

import job
from job import GROUP, OPTIONS, TOPIC

SETTINGS = {"bootstrap_servers": job.BOOTSTRAP.split(",")}
if job.TOKEN:
    SETTINGS |= {
        "security_protocol": "SASL_SSL",
        "ssl_context": ssl.create_default_context(cafile="ca.pem"),
        "sasl_mechanism": "PLAIN",
        "sasl_plain_username": "any",
        "sasl_plain_password": job.TOKEN,
    }


class Listener(job.Listener, ConsumerRebalanceListener):
    pass


async def produce():
    lines = asyncio.StreamReader(limit=1 << 20)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    producer = AIOKafkaProducer(
        **SETTINGS, compression_type=OPTIONS.get("codec"), enable_idempotence="idempotent" in OPTIONS
    )
    async with producer:
        records = (line.rstrip(b"\n").split(b"\t") async for line in lines)
        for sent in [await producer.send(TOPIC, value, key) async for key, value in records]:
            await sent


async def consume():
    consumer = AIOKafkaConsumer(
        **SETTINGS, group_id=GROUP, group_instance_id=OPTIONS.get("instance"), auto_offset_reset="earliest"
    )
    consumer.subscribe([TOPIC], listener=Listener())
    async with consumer:
        while not job.stopped.is_set():
            for records in (await consumer.getmany(timeout_ms=200)).values():
                for it in records:
                    job.print_record(it.partition, it.offset, it.key, it.value)


async def transact():
    with job.timed():
        async with AIOKafkaProducer(**SETTINGS, transactional_id="refused") as producer:
            await producer.begin_transaction()


@asynccontextmanager
async def started_admin():
    admin = AIOKafkaAdminClient(**SETTINGS)
    await admin.start()
    yield admin
    await admin.close()


async def create():
    async with started_admin() as admin:
        await admin.create_topics([NewTopic(TOPIC, 3, 1, topic_configs=job.RETENTION)])
        print(*await admin.list_topics(), sep="\n")


async def describe():
    async with started_admin() as admin:
        listed = [it[0] for it in await admin.list_consumer_groups()]
        [response] = await admin.describe_consumer_groups([GROUP])
        [group] = response.to_object()["groups"]
        offsets = (await admin.list_consumer_group_offsets(GROUP)).values()
        print(listed.count(GROUP), group["state"], len(group["members"]), sum(it.offset for it in offsets))


asyncio.run(globals()[job.VERB]())
