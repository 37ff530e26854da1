"""Callers that share a client keep their order."""

import asyncio
import time

import pytest

from apis import stored, texts
from qute_client import Client, NotWritten, aio


@pytest.mark.parametrize("size", [1, 20_000], ids=["lookup", "full buffer"])
def test_concurrent_sends_keep_the_order_of_a_key(cluster, topic, size):
    async def main():
        async with aio.Client(cluster.bootstrap, buffer_bytes=8 << 20) as client:
            return await asyncio.gather(*(client.send(topic, bytes(size), key="k") for _ in range(1000)))

    assert [it.offset for it in asyncio.run(main())] == list(range(1000))


def test_waiting_sends_do_not_time_out_one_after_another(nowhere):
    async def main():
        async with aio.Client(nowhere, delivery_timeout=0.5) as client:
            return await asyncio.gather(*(client.send("jobs", key="k") for _ in range(1000)), return_exceptions=True)

    assert {type(it) for it in asyncio.run(main())} == {NotWritten}


def test_a_late_thread_holds_up_its_key(client, topic):
    done = []

    def handle(record):
        if (record.text(), record.attempt) == ("old", 1):
            time.sleep(1)
        done.append(record.text())

    for value in "old", "new":
        client.send(topic, value, key="k")
    client.consumer(topic, group=topic, until="end").run(handle, attempt_timeout=0.3, backoff=(0, 0))
    assert done == ["old", "old", "new"]


def test_closing_the_client_fails_no_job(cluster, client, topic, dead_letters):
    def handle(job):
        worker.close()
        worker.send(topic, "result")

    client.send(topic, "job")
    worker = Client(cluster.bootstrap)
    report = worker.consumer(topic, queue=topic).run(handle, attempts_max=1, dead_letters=dead_letters)
    assert (report.failed_attempts, texts(stored(client, dead_letters))) == (0, [])
