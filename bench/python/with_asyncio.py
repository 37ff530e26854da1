"""The loads with the client for asyncio, at its defaults."""

import asyncio

from qute_client.aio import Client

from load import BATCH_RECORDS, BATCH_WAIT_S, PARTITIONS, Load


async def write(load: Load) -> None:
    topic = load.topic
    async with Client(load.address) as client:
        for partition in range(PARTITIONS):
            await client.send(topic, load.value, partition=partition)
        load.start()
        if load.verb == "send":
            for value in load.values():
                await client.send(topic, value)
        else:
            for value in load.values():
                await client.enqueue(topic, value)
            await client.flush()
        load.finish()


async def read(load: Load) -> None:
    left = load.bytes
    async with Client(load.address) as client, client.consumer(load.topic) as consumer:
        for _ in range(PARTITIONS):
            assert await consumer.poll(30) is not None
        load.start()
        if load.verb == "records":
            async for record in consumer:
                left -= len(record.value or b"")
                if left <= 0:
                    break
        else:
            async for batch in consumer.batches(BATCH_RECORDS, BATCH_WAIT_S):
                for record in batch:
                    left -= len(record.value or b"")
                if left <= 0:
                    break
        load.finish(left)


if __name__ == "__main__":
    load = Load()
    asyncio.run((write if load.verb in ("send", "enqueue") else read)(load))
