"""Cancelled calls lose nothing and spoil nothing, and a client is not tied to one event loop."""

import asyncio
import gc
import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from child import fill, frozen, next_job, resources

from apis import Asyncio, stored, texts
from cluster import DEADLINE_S, IS_FULL, until
from qute_client import aio


@pytest.fixture
def complete():
    """Runs a coroutine, which must leave the loop without tasks and without errors."""
    with closing(Asyncio()) as api:
        yield lambda main: api.loop.run_until_complete(asyncio.wait_for(main, DEADLINE_S))
        gc.collect()


async def cancel(awaitable, turns=0):
    """Cancels after some turns of the loop. Returns the result if that is too late."""
    task = asyncio.ensure_future(awaitable)
    for _ in range(turns):
        await asyncio.sleep(0)
    was_pending = task.cancel()
    await asyncio.wait([task])
    assert task.cancelled() == was_pending
    return None if was_pending else task.result()


async def time_out(awaitable, turns):
    try:
        return await asyncio.wait_for(awaitable, turns * 20e-6)
    except asyncio.TimeoutError:
        return None


@pytest.mark.parametrize("interrupt", [cancel, time_out])
@pytest.mark.parametrize("call", ["next", pytest.param("poll", marks=pytest.mark.release), "batches"])
@pytest.mark.parametrize("kind", [pytest.param("reader", marks=pytest.mark.release), "group", "queue"])
def test_cancelled_reads_skip_nothing(cluster, topic, complete, kind, call, interrupt):
    reads, records = (10_000, 1000) if IS_FULL else (100, 20)
    settings = {"reader": {}, "group": {"group": topic}, "queue": {"queue": topic, "slots": 4}}[kind]

    async def main():
        async with aio.Client(cluster.bootstrap) as client, client.consumer(topic, **settings) as consumer:
            iterator = aiter(consumer.batches(4, wait=0.002) if call == "batches" else consumer)
            sent, cancelled, seen = 0, 0, []
            for turns in itertools.cycle(range(1, 6)):
                # Records trickle in, so that they arrive during reads and only half fill the batches.
                if (cancelled < reads or sent < records) and sent < len(seen) + 3:
                    await client.enqueue(topic, str(sent))
                    sent += 1
                if len(seen) >= sent:
                    break
                result = await interrupt(consumer.poll(3600) if call == "poll" else anext(iterator), turns)
                if result is None:
                    cancelled += 1
                    continue
                seen += [(it.offset, it.attempt) for it in (result if call == "batches" else [result])]
                assert kind == "reader" or result.ack() is not False
            assert (sorted(seen) if kind == "queue" else seen) == [(it, 1) for it in range(sent)]

    complete(main())


def test_records_of_a_cancelled_batch_come_with_the_next_read(cluster, client, topic, complete):
    fill(client, topic, range(4))

    async def main():
        async with aio.Client(cluster.bootstrap) as shared, shared.consumer(topic) as consumer:
            seen = [await anext(consumer)]
            await cancel(anext(consumer.batches(100, wait=3600)), 5)
            seen.append(await anext(consumer))
            await cancel(anext(consumer.batches(100, wait=3600)), 5)
            seen += await anext(consumer.batches(2, wait=3600))
            assert texts(seen) == ["0", "1", "2", "3"]

    complete(main())


def test_read_cancelled_while_the_consumer_opens_skips_nothing(cluster, client, topic, complete):
    async def main():
        async with aio.Client(cluster.bootstrap) as shared:
            consumer = shared.consumer(topic, queue=topic)
            for turns in range(10):
                assert await cancel(consumer.poll(3600), turns) is None
            await shared.send(topic, "first")
            job = await consumer.poll(DEADLINE_S)
            assert (job.text(), job.attempt) == ("first", 1)
            await consumer.close()

    complete(main())


def test_loops_that_never_wait_can_be_cancelled(cluster, client, topic, complete):
    count, seen = 1000, []
    fill(client, topic, range(count))

    async def read(consumer):
        async for record in consumer:
            seen.append(record.offset)
            if len(seen) == 1:
                asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
                # The task uses up its time slice, however fast the rest is read.
                time.sleep(0.01)  # noqa: ASYNC251

    async def write(shared):
        for _ in range(100_000):
            await shared.enqueue(topic, "more")
        return "not cancelled"

    async def main():
        async with aio.Client(cluster.bootstrap) as shared, shared.consumer(topic, until="end") as consumer:
            await asyncio.wait([asyncio.create_task(read(consumer))])
            assert len(seen) < count
            await read(consumer)
            assert seen == list(range(count))
            await shared.send(topic, "connected")
            assert await cancel(write(shared), 1) is None

    complete(main())


def test_cancelled_sends_leave_the_others_and_the_buffer_intact(own_cluster, complete):
    async def main():
        async with aio.Client(own_cluster.bootstrap, buffer_bytes=8 << 20, create_topics=1) as client:
            await client.send("sent", key="-1")
            with frozen(own_cluster):
                # More than the buffer holds, so some are cancelled in it and some while they wait for it.
                sends = [asyncio.ensure_future(client.send("sent", bytes(10_000), key=str(it))) for it in range(1000)]
                await asyncio.wait(sends, timeout=0.1)
                await asyncio.gather(cancel(client.flush(), 3), *map(cancel, sends[::2]))
            assert all(it.cancelled() for it in sends[::2])
            written = await asyncio.gather(*sends[1::2])
            await client.flush()
            with frozen(own_cluster):
                # A partition may fill a third of the buffer.
                for key in range(1000, 1270):
                    await client.enqueue("sent", bytes(10_000), key=str(key))
            await client.flush()
            keys = [int(it.key) async for it in client.consumer("sent", until="end")]
            assert [keys[it.offset] for it in written] == list(range(1, 1000, 2))
            assert len(keys) == len(set(keys)) and set(keys) >= set(range(1000, 1270))

    complete(main())


def test_cancelled_run_ends_its_handlers_and_gives_their_jobs_back(cluster, client, topic, complete):
    fill(client, topic, ["job"])
    began, ended = asyncio.Event(), []

    async def handle(job):
        try:
            began.set()
            await asyncio.Future()
        finally:
            await asyncio.sleep(0.01)
            ended.append(job.text())

    async def main():
        async with aio.Client(cluster.bootstrap) as shared:
            consumer = shared.consumer(topic, queue=topic, session_timeout=1800)
            running = asyncio.create_task(consumer.run(handle, attempts_max=1, stop_timeout=3600))
            await began.wait()
            await cancel(running)
            assert ended == ["job"]
            assert await asyncio.to_thread(next_job, client, topic) == ("job", 1)

    complete(main())


def test_one_client_serves_many_loops_in_turn_and_at_once(cluster, client, topic):
    values = [str(it) for it in range(1000 if IS_FULL else 100)]
    shared = aio.Client(cluster.bootstrap)
    consumer = shared.consumer(topic)
    asyncio.run(shared.send(topic, "first"))
    assert asyncio.run(consumer.poll(DEADLINE_S)).text() == "first"
    before = resources()
    with ThreadPoolExecutor(4) as pool:
        written = pool.map(lambda value: asyncio.run(shared.send(topic, value)), values)
        seen = {it.offset: it.text() for it in (asyncio.run(consumer.poll(DEADLINE_S)) for _ in values)}
        assert [seen[it.offset] for it in written] == values
    gc.collect()
    until("the loops' descriptors are closed", lambda: resources() < before + 10)
    asyncio.run(shared.close())


def test_loop_closed_with_pending_calls_does_not_affect_the_next(cluster, client, topic, complete):
    shared = aio.Client(cluster.bootstrap, linger=0.05)
    consumer = shared.consumer(topic)
    with closing(asyncio.new_event_loop()) as loop:
        loop.set_exception_handler(lambda *_: None)
        loop.run_until_complete(consumer.__aenter__())
        calls = [loop.create_task(it) for it in (consumer.poll(3600), shared.send(topic, "abandoned"))]
        loop.stop()
        loop.run_forever()
    assert not calls[0].done()

    async def main():
        async with shared:
            await shared.send(topic, "next")
            expected = texts(stored(client, topic))
            assert [(await consumer.poll(DEADLINE_S)).text() for _ in expected] == expected

    complete(main())
