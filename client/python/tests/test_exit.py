"""A client that nobody closes delivers or reports its records, and neither crashes nor holds up the exit."""

import asyncio
import atexit
import gc
import logging
import sys
import threading
import time
from contextlib import suppress
from logging.config import dictConfig

import pytest
from child import Child, fill, resources, run

from apis import stored, texts
from cluster import DEADLINE_S, IS_FULL, until
from qute_client import Client, QuteError, aio


@pytest.mark.parametrize("series", range(20 if IS_FULL else 1))
def test_exits_with_busy_daemon_threads_are_clean(cluster, client, topic, series):
    load = client.create_topic(f"{topic}-load", partitions=2).name
    exits = range(50 if IS_FULL else 3)

    def program():
        logging.basicConfig(level=logging.DEBUG if number % 2 else logging.WARNING)
        shared, async_shared, working = Client(compression="lz4"), aio.Client(), set()

        def send(step):
            while True:
                step(shared.send(load, "sent"))

        def enqueue(step):
            while True:
                step(shared.enqueue(load, bytes(20_000)))
                shared.flush()

        def read(step):
            for record in shared.consumer(load, start="end"):
                step(record)

        def read_batches(step):
            for batch in shared.consumer(load, group=f"{load}-{threading.get_native_id()}", start="end").batches(5):
                step(batch.ack())

        def work(step):
            shared.consumer(load, queue=load).run(step, concurrency=2)

        async def send_async(step):
            while True:
                step(await async_shared.send(load, "sent"))

        async def read_async(step):
            async for record in async_shared.consumer(load, start="end"):
                step(record)

        async def work_async(step):
            async def handle(job):
                step(job)

            await async_shared.consumer(load, queue=f"{load}-async").run(handle, concurrency=2)

        def perform(index, task):
            if coroutine := task(lambda _: working.add(index)):
                asyncio.run(coroutine)

        tasks = [send, enqueue, read, read_batches, work, send_async, read_async, work_async] * 2
        for arguments in enumerate(tasks):
            threading.Thread(target=perform, args=arguments, daemon=True).start()
        until("all threads work", lambda: len(working) == len(tasks))
        shared.enqueue(topic, str(number))
        if number % 3:
            sys.exit(number % 3 + 1)

    for number in exits:
        assert "Traceback" not in run(cluster, program, status=[0, 2, 3][number % 3]).log()
    assert texts(stored(client, topic)) == [str(it) for it in exits]
    client.delete_topic(load)


@pytest.mark.parametrize("kind", ["group", "queue"])
def test_uncaught_exception_commits_leaves_and_keeps_the_open_record(cluster, client, topic, kind):
    fill(client, topic, ["done", "open"])

    def program():
        logging.basicConfig(level=logging.DEBUG)
        consumer = Client().consumer(topic, session_timeout=1800, commit_interval=600, **{kind: topic})
        consumer.poll(DEADLINE_S).ack()
        record = consumer.poll(DEADLINE_S)
        raise LookupError(record.text())

    assert "LookupError: open" in run(cluster, program, status=1).log()
    with client.consumer(topic, **{kind: topic}) as consumer:
        assert consumer.poll(DEADLINE_S).text() == "open"


def test_exit_delivers_what_is_enqueued(cluster, client, topic):
    def program():
        def outlive_main():
            threading.main_thread().join()
            shared.enqueue(topic, "thread")

        shared, async_shared = Client(linger=50), aio.Client(linger=50)
        atexit.register(shared.enqueue, topic, "hook")
        shared.enqueue(topic, "blocking")
        asyncio.run(async_shared.enqueue(topic, "asyncio"))
        threading.Thread(target=outlive_main).start()
        Client(linger=50).enqueue(topic, "collected")

    run(cluster, program)
    assert sorted(texts(stored(client, topic))) == ["asyncio", "blocking", "collected", "hook", "thread"]


def test_exit_without_a_broker_reports_what_is_undelivered(own_cluster):
    def program():
        kept, collected = (Client(create_topics=1, delivery_timeout=3600) for _ in range(2))
        kept.send("jobs", "first")
        collected.send("jobs", "first")
        consumer = kept.consumer("jobs", queue="jobs", session_timeout=1800)
        job = consumer.poll(DEADLINE_S)
        print("connected")
        input()
        job.ack()
        for number in range(17 + 23):
            (kept if number < 17 else collected).enqueue("jobs", "lost")
        del collected

    with Child(own_cluster, program) as child:
        child.until_printed("connected")
        own_cluster.brokers[0].kill()
        child.finish(["killed"])
        assert "17 records" in child.log() and "23 records" in child.log()


@pytest.mark.parametrize("call", ["send", "enqueue"])
def test_write_after_the_packages_exit_hook_is_stored_or_raises(cluster, client, topic, call):
    def program():
        class Late:
            def write(self, value="destructor"):
                with suppress(self.error):
                    self.call(topic, value)
                    print(value)

            __del__ = write

        late = Late()
        atexit.register(lambda: late.write("hook"))  # Hooks run in reverse order.
        import qute_client

        late.call, late.error = getattr(qute_client.Client(linger=0.05), call), qute_client.QuteError
        late.write("main")

    accepted = run(cluster, program).lines()
    assert accepted[0] == "main" and texts(stored(client, topic)) == accepted


def test_collected_clients_deliver_leave_and_free_their_resources(cluster, client, topic, nowhere):
    count = 500 if IS_FULL else 10

    def program():
        def use(number):
            Client(linger=50).enqueue(topic, str(number))
            consumer = Client().consumer(topic, group=topic, session_timeout=1800)
            record = consumer.poll(DEADLINE_S)
            assert record.text() == str(number) and record.ack()
            unreachable = Client(nowhere, call_timeout=0.01)
            with suppress(QuteError):
                unreachable.list_topics()
            if number % 2:
                cycle = [consumer, unreachable]
                cycle.append(cycle)

        use(0)
        before = resources()
        for number in range(1, count):
            use(number)
            gc.collect()
        until("threads and descriptors are freed", lambda: resources() < before + 5)

    run(cluster, program)
    assert len(stored(client, topic)) == count


@pytest.mark.parametrize("is_up", [True, False], ids=["up", "down"])
def test_log_handler_that_sends_neither_deadlocks_nor_feeds_itself(cluster, client, topic, nowhere, is_up):
    def program():
        lines = []

        class Sending(logging.Handler):
            def __init__(self):
                super().__init__()
                self.client = Client() if is_up else Client(nowhere, delivery_timeout=0.02)

            def emit(self, record):
                lines.append(record)
                with suppress(QuteError):
                    self.client.send(topic, record.getMessage())

            def close(self):
                with suppress(QuteError):
                    self.client.close()

        def is_quiet():
            count = len(lines)
            time.sleep(0.3)
            return len(lines) == count

        root = {"level": "DEBUG", "handlers": ["qute"]}
        for number in range(3):
            dictConfig(
                {"version": 1, "disable_existing_loggers": False, "handlers": {"qute": {"()": Sending}}, "root": root}
            )
            logging.getLogger("application").info("line %d", number)
        until("the log is quiet", is_quiet)

    run(cluster, program)
    own = [it for it in texts(stored(client, topic)) if it.startswith("line ")]
    assert own == (["line 0", "line 1", "line 2"] if is_up else [])


def test_log_handler_that_raises_stops_neither_results_nor_the_log(cluster, topic, nowhere):
    def program():
        lines = []

        class Raising(logging.Handler):
            def emit(self, record):
                lines.append(record.getMessage())
                raise OSError("the log is full")

        def handle(job):
            assert job.attempt > 1

        logging.basicConfig(level=logging.DEBUG, handlers=[Raising()])
        shared = Client()
        shared.send(topic, "job")
        assert shared.consumer(topic, group=topic, until="end").run(handle, concurrency=1).handled == 1
        threading.Thread(target=Client(nowhere).send, args=[topic], daemon=True).start()
        until("a later line is logged", lambda: any(nowhere in it for it in lines))

    run(cluster, program)
