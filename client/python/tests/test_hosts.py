"""Processes in which a client cannot work, or can lose records, are told so."""

import multiprocessing
import os
import sys
import threading
import time
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import uvicorn
from child import resources, run

from apis import stored
from qute_client import Client, QuteError
from qute_client.testing import Cluster


@pytest.mark.parametrize(
    "module, call", [("gevent.monkey", "is_module_patched"), ("eventlet.patcher", "is_monkey_patched")]
)
def test_green_threads_are_refused(monkeypatch, module, call):
    monkeypatch.setitem(sys.modules, module, SimpleNamespace(**{call: lambda _: True}))
    with pytest.raises(RuntimeError, match=module.partition(".")[0]):
        Client()


def test_child_that_has_closed_its_descriptors_is_refused(cluster):
    def program():
        Client().list_topics()
        if not os.fork():
            os.closerange(3, 1024)
            try:
                Client().list_topics()
            except QuteError as error:
                print(error)
            os._exit(0)
        os.wait()

    assert "descriptors" in str(run(cluster, program).lines())


def test_cluster_in_memory_is_refused_after_a_fork(cluster):
    def program():
        memory = Cluster()
        if not os.fork():
            try:
                memory.client(call_timeout=1).list_topics()
            except QuteError as error:
                print(error)
            os._exit(0)
        os.wait()

    assert "fork" in str(run(cluster, program).lines())


def test_enqueue_in_a_pool_warns_once(cluster, topic):
    def enqueue(value):
        Client().enqueue(topic, value)

    def program():
        with multiprocessing.get_context("fork").Pool(1) as pool:
            pool.map(enqueue, "abc")

    assert run(cluster, program).log().count("flush") == 1


def test_exit_during_a_daemon_threads_collection_is_clean(cluster, client, topic):
    client.send(topic, headers={str(it): "" for it in range(50)})

    def program():
        began = threading.Event()

        class Slow:
            def __del__(self, sleep=time.sleep, began=began):
                began.set()
                sleep(0.002)

        def read():
            while True:
                cycle = Slow()
                cycle.own = cycle
                del cycle
                assert [record.headers for _ in range(300)]

        # The destructor of `sys.slow` lets the thread wake up during the finalization.
        record, sys.slow = next(Client().consumer(topic)), Slow()
        threading.Thread(target=read, daemon=True).start()
        began.wait()

    run(cluster, program)


def test_calls_that_are_refused_after_a_preload_have_no_effect(cluster, client, topic):
    def program():
        early = Client()
        jobs = early.consumer(topic, queue=topic)
        sys.modules["gevent.monkey"] = SimpleNamespace(is_module_patched=lambda _: True)
        before = resources()
        for call in early.send, early.enqueue, early.delete_topic, lambda _: next(jobs), lambda _: jobs.run(id):
            try:
                call(topic)
            except RuntimeError:
                print("refused")
        assert resources() == before

    assert run(cluster, program).lines() == ["refused"] * 5
    assert stored(client, topic) == []


@pytest.mark.parametrize("is_managed", [False, True])
def test_enqueue_under_uvicorn_warns_unless_the_client_will_be_closed(qute_cluster, monkeypatch, caplog, is_managed):
    monkeypatch.setattr("qute_client._host._has_warned", False)
    client = qute_cluster.client(create_topics=1)
    with (
        uvicorn.Server(uvicorn.Config(None, log_config=None)).capture_signals(),
        client if is_managed else nullcontext(),
    ):
        for _ in range(2):
            client.enqueue("jobs")
            client.flush()
    assert caplog.text.count("lifespan") == (not is_managed)
