"""Heartbeats and deliveries go on while no Python code can run."""

import asyncio
import ctypes
import itertools
import logging
import threading
import time

from child import Child, fill

from apis import stored, texts
from cluster import DEADLINE_S, IS_FULL, until
from qute_client import Client, aio

SESSION_S = 10 if IS_FULL else 6


def test_gil_held_for_three_session_timeouts_keeps_the_jobs(cluster, client, topic):
    output = client.create_topic(f"{topic}-output", partitions=1).name
    fill(client, topic, ["held"])
    members = [{"queue": f"{topic}-blocking"}, {"queue": f"{topic}-asyncio"}, {"group": topic}]

    def program():
        logging.basicConfig(level=logging.DEBUG)
        shared, ticks = Client(linger=SESSION_S / 2), []
        began, released = threading.Event(), threading.Event()
        worker = shared.consumer(topic, session_timeout=SESSION_S, **members[0])
        async_worker = aio.Client().consumer(topic, session_timeout=SESSION_S, **members[1])
        member = shared.consumer(topic, session_timeout=SESSION_S, **members[2])

        def hold(job):
            began.wait()
            shared.enqueue(output, "lingering")
            libc = ctypes.PyDLL(None)  # Its calls keep the GIL.
            libc.write(1, b"holding\n", 8)
            libc.read(0, ctypes.create_string_buffer(1), 1)
            released.set()
            worker.stop()

        async def tick(job):
            ticks.append(time.monotonic())
            began.set()
            while not released.is_set():
                await asyncio.sleep(0.01)
                ticks.append(time.monotonic())
            ticks.append(time.monotonic())
            async_worker.stop()

        async def main():
            runs = asyncio.to_thread(worker.run, hold, concurrency=1), async_worker.run(tick, concurrency=1)
            assert [it.handled for it in await asyncio.gather(*runs)] == [1, 1]

        record = member.poll(DEADLINE_S)
        asyncio.run(main())
        assert record.ack()
        member.close()
        assert max(b - a for a, b in itertools.pairwise(ticks)) >= 3 * SESSION_S

    rivals = [client.consumer(topic, **it) for it in members]
    with Child(cluster, program) as child:
        child.until_printed("holding")
        with rivals[0], rivals[1], rivals[2]:
            end = time.monotonic() + 3.25 * SESSION_S
            while time.monotonic() < end:
                assert [it.poll(0.1) for it in rivals] == [None] * 3
            until("the lingering record is stored", lambda: stored(client, output))
            child.finish(["release"])
            client.send(topic, "next")
            assert texts(it.poll(DEADLINE_S) for it in rivals) == ["next"] * 3
