"""A forked process connects anew, and takes nothing away from its parent."""

import asyncio
import ctypes
import gc
import logging
import multiprocessing
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest
from child import Child, fill, run

from apis import stored, texts
from cluster import DEADLINE_S, IS_FULL
from qute_client import Client, QuteError, aio


def join(pid):
    assert os.waitpid(pid, 0)[1] == 0


@pytest.mark.parametrize("compression", [None, "lz4", "zstd"] if IS_FULL else ["lz4"])
def test_forks_under_load_store_each_record_once(cluster, client, name, compression):
    client.create_topic(name, partitions=4)
    forks = 200 if IS_FULL else 10
    # Batches beyond 16 KiB are compressed on threads of their own.
    size = 20_000 if compression else 10

    def program():
        logging.basicConfig(level=logging.DEBUG, filename=os.devnull)
        shared, stop = Client(compression=compression), threading.Event()

        def load():
            count = 0
            while not stop.is_set():
                shared.enqueue(name, bytes(size), key=f"parent {count}")
                count += 1
                if count % 8 == 0:
                    shared.flush()
            print(count)

        shared.send(name, key="first")
        thread = threading.Thread(target=load, daemon=True)
        thread.start()
        for number in range(forks):
            if pid := os.fork():
                join(pid)
                continue
            match number % 5:
                case 0:
                    shared.send(name, bytes(size), key=f"child {number}")
                    os._exit(0)
                case 1:
                    shared.enqueue(name, bytes(size), key=f"child {number}")
                case 2:
                    shared.list_topics()
                    if pid := os.fork():
                        join(pid)
                    else:
                        shared.send(name, bytes(size), key=f"child {number}")
                case 3:
                    shared.close()
                case 4:
                    shared = None
                    gc.collect()
            sys.exit()
        stop.set()
        thread.join()
        shared.close(DEADLINE_S)

    (count,) = run(cluster, program).lines()
    sent = [f"parent {it}" for it in range(int(count))] + [f"child {it}" for it in range(forks) if it % 5 < 3]
    with client.consumer(name, until="end") as consumer:
        assert sorted(it.key.decode() for it in consumer) == sorted(["first", *sent])


def test_fork_without_pythons_hooks_is_noticed(cluster, client, topic):
    def program():
        shared = Client()
        shared.send(topic, "before")
        # No other thread may be asking for the GIL in a child that keeps the parent's.
        sys.setswitchinterval(1000)
        if not (pid := ctypes.PyDLL(None).fork()):
            shared.enqueue(topic, "child")
            shared.flush()
            os._exit(0)
        join(pid)
        shared.send(topic, "after")

    run(cluster, program)
    assert texts(stored(client, topic)) == ["before", "child", "after"]


def test_asyncio_client_works_on_both_sides_of_a_fork(cluster, client, topic):
    def program():
        shared, loop = aio.Client(), asyncio.new_event_loop()
        loop.run_until_complete(shared.send(topic, "before"))
        if not (pid := os.fork()):
            asyncio.run(shared.send(topic, "child"))
            os._exit(0)
        join(pid)
        loop.run_until_complete(shared.send(topic, "after"))
        loop.close()

    run(cluster, program)
    assert texts(stored(client, topic)) == ["before", "child", "after"]


@pytest.mark.parametrize("kind", ["group", "queue"])
def test_inherited_consumer_raises_and_the_parent_keeps_its_records(cluster, client, topic, kind):
    fill(client, topic, ["first"])

    def program():
        shared = Client()
        with shared.consumer(topic, **{kind: topic}) as consumer:
            record = consumer.poll(DEADLINE_S)
            if not (pid := os.fork()):
                for call in record.ack, consumer.commit, lambda: consumer.poll(0), lambda: next(iter(consumer)):
                    try:
                        call()
                    except QuteError as error:
                        print(error)
                assert record.text() == "first"
                sys.exit()
            join(pid)
            assert record.ack()
            shared.send(topic, "second")
            assert consumer.poll(DEADLINE_S).text() == "second"

    assert ["fork" in it for it in run(cluster, program).lines()] == [True] * 4


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_multiprocessing_children_deliver_without_a_flush(cluster, client, topic, method):
    def enqueue(value):
        global shared
        shared = globals().get("shared") or Client(linger=50)
        shared.enqueue(topic, value)

    def program():
        enqueue("parent")
        context = multiprocessing.get_context(method)
        process = context.Process(target=enqueue, args=["process"])
        process.start()
        with context.Pool(1, maxtasksperchild=1 if method == "fork" else None) as pool:
            pool.map(enqueue, ["pool 0", "pool 1"])
            pool.close()
            pool.join()
        process.join()
        assert process.exitcode == 0

    run(cluster, program)
    assert sorted(texts(stored(client, topic))) == ["parent", "pool 0", "pool 1", "process"]


@pytest.mark.parametrize("is_async", [False, True], ids=["blocking", "asyncio"])
def test_handler_terminates_its_processes_and_the_worker_goes_on(cluster, client, topic, is_async):
    fill(client, topic, ["popen", "process", "pool", "last"])

    def program():
        context = multiprocessing.get_context("fork")

        def handle(job):
            match job.text():
                case "popen":
                    process = subprocess.Popen(["sleep", "3600"])
                    process.terminate()
                    assert process.wait() == -signal.SIGTERM
                case "process":
                    # The signal tends to arrive before the child has run any Python code.
                    for _ in range(5):
                        process = context.Process(target=time.sleep, args=[3600])
                        process.start()
                        process.terminate()
                        process.join()
                        assert process.exitcode == -signal.SIGTERM
                case "pool":
                    with context.Pool(1) as pool:
                        assert pool.apply(abs, [-1]) == 1
                        pool.apply_async(time.sleep, [3600])
            print(job.text())

        async def handle_async(job):
            handle(job)

        consumer = (aio.Client if is_async else Client)().consumer(topic, group=topic, until="end")
        result = consumer.run(handle_async if is_async else handle, concurrency=1, attempts_max=1)
        if is_async:
            asyncio.run(result)

    assert run(cluster, program).lines() == ["popen", "process", "pool", "last"]


def test_gunicorn_with_preload_stores_each_record_once(cluster, client, topic):
    paths = [f"/{call}/{it}" for it in range(500 if IS_FULL else 12) for call in ("send", "enqueue")]

    def program():
        from gunicorn.app import wsgiapp

        shared = Client(linger=0.02)

        def application(request, respond):
            path = request["PATH_INFO"]
            getattr(shared, path.split("/")[1])(topic, path)
            respond("200 OK", [])
            return [b"%d" % os.getpid()]

        def load():
            shared.send(topic, "loaded")
            return application

        listener = socket.create_server(("127.0.0.1", 0))
        print(listener.getsockname()[1], "listening", sep="\n")
        sys.argv[1:] = f"--preload -w 4 --max-requests 4 -b fd://{listener.detach()} __main__:load()".split()
        wsgiapp.run()

    def get(path):
        with closing(HTTPConnection("127.0.0.1", int(server.lines()[0]), timeout=DEADLINE_S)) as connection:
            connection.request("GET", path)
            return int(connection.getresponse().read())

    with Child(cluster, program) as server, ThreadPoolExecutor(4) as pool:
        server.until_printed("listening")
        assert len(set(pool.map(get, paths))) > 4
        server.stop()
    assert sorted(texts(stored(client, topic))) == sorted(["loaded", *paths])
