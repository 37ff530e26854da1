"""`around_job` with PostgreSQL."""

import asyncio
import gc
import threading

import pytest
from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.test import override_settings

from cluster import until
from depot.models import Shipment
from qute_client import aio, testing
from qute_client.django import around_job

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def client(qute_cluster):
    with qute_cluster.client() as client:
        client.create_topic("jobs", partitions=1)
        client.create_topic("dead", partitions=1)
        for number in range(12):
            client.send("jobs", json=number)
        yield client


@pytest.fixture
def drain(qute_cluster, client):
    def drain(handler, client=client, **policy):
        policy = {"around": around_job, "concurrency": 2, "attempts_max": 5, "backoff": (0.001, 0.001)} | policy
        return qute_cluster.drain(client.consumer("jobs", queue="jobs"), handler, 60, dead_letters="dead", **policy)

    return drain


def store(job):
    Shipment.objects.create(number=job.json())


def server_pid():
    with connection.cursor() as cursor:
        return cursor.execute("select pg_backend_pid()").fetchone()[0]


def until_disconnected(database):
    query = "select pid from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()"
    until("all connections are closed", lambda: not database.sql(query))


@pytest.mark.parametrize("around, dead", [(around_job, 0), (None, 10)])
def test_restart_of_the_database_makes_dead_letters_only_without_the_hook(drain, database, around, dead):
    both_connected = threading.Barrier(2, lambda: (database.stop(), database.start()))

    def handler(job):
        store(job)
        if job.offset < 2:
            both_connected.wait(60)

    assert drain(handler, around=around).dead_lettered == dead
    assert Shipment.objects.count() == 12 - dead


def test_persistent_connections_are_reused_and_end_with_the_run(drain, database, request):
    gc.disable()
    request.addfinalizer(gc.enable)
    pids = set()
    assert drain(lambda job: pids.add(server_pid())).handled == 12
    assert len(pids) <= 2
    until_disconnected(database)


def test_async_handlers_share_no_connection_and_leave_none_open(drain, database):
    pids = set()

    async def handler(job):
        pids.add(await sync_to_async(server_pid)())

    client = aio.Client()
    drain(handler, client)
    asyncio.run(client.close())
    assert len(pids) == 12
    until_disconnected(database)


def test_open_transaction_fails_its_job_and_no_other(drain, qute_cluster):
    def handler(job):
        if job.offset == 0:
            transaction.atomic().__enter__()
        store(job)

    drain(handler, concurrency=1, attempts_max=1)
    (letter,) = qute_cluster.records("dead")
    assert "left a transaction open" in letter.dead_letter.error
    assert sorted(it.number for it in Shipment.objects.all()) == list(range(1, 12))


def test_open_transaction_fails_an_async_job():
    async def attempt():
        async with around_job(testing.record()):
            await sync_to_async(transaction.atomic().__enter__)()

    with pytest.raises(transaction.TransactionManagementError, match="left a transaction open"):
        asyncio.run(attempt())


def test_transaction_of_a_test_case_stays_open():
    job = testing.record(json=1)
    with transaction.atomic():
        with around_job(job):
            store(job)
        assert Shipment.objects.count() == 1


def test_query_log_does_not_grow():
    job = testing.record(json=1)
    with override_settings(DEBUG=True), around_job(job):
        store(job)
        assert connection.queries
    assert not connection.queries
