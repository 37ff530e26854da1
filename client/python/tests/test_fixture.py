"""The cluster in memory, and the fixture `qute_cluster`."""

import asyncio
import time
from datetime import datetime, timezone
from decimal import Decimal
from uuid import UUID

import pytest
from freezegun import freeze_time

import qute_client.aio
from apis import stored, texts
from cluster import DEADLINE_S


def test_a_users_tests_get_new_clusters_and_never_the_real_one(pytester, monkeypatch, cluster, client, topic):
    monkeypatch.setenv("QUTE_BOOTSTRAP", cluster.bootstrap)
    pytester.makepyfile(f"""
        import asyncio, pytest, qute_client, qute_client.aio

        blocking, awaited = qute_client.Client(), qute_client.aio.Client()

        def test_before():
            blocking.send("{topic}", "before")

        @pytest.mark.parametrize("value", ["first", "second"])
        def test_in_memory(qute_cluster, value):
            qute_cluster.create_topic("{topic}")
            blocking.send("{topic}", value)
            asyncio.run(awaited.send("{topic}", value))
            qute_client.Client().send("{topic}", value)
            assert [it.text() for it in qute_cluster.records("{topic}")] == [value] * 3
            blocking.enqueue("{topic}", "never flushed")
            asyncio.run(awaited.close())

        def test_after():
            blocking.send("{topic}", "after")
            with pytest.raises(qute_client.Closed):
                asyncio.run(awaited.send("{topic}", "closed"))
    """)
    pytester.runpytest_subprocess("-W", "error", timeout=DEADLINE_S).assert_outcomes(passed=4)
    assert texts(stored(client, topic)) == ["before", "after"]


def test_the_credentials_of_the_environment_are_not_needed(monkeypatch, nowhere, request):
    monkeypatch.setenv("QUTE_BOOTSTRAP", f"qutes://{nowhere}")
    monkeypatch.setenv("QUTE_CLIENT_CA", "missing.pem")
    monkeypatch.setenv("QUTE_CLIENT_TOKEN_FILE", "missing.token")
    request.getfixturevalue("qute_cluster").create_topic("jobs")
    assert qute_client.Client().send("jobs").offset == 0


@pytest.mark.parametrize("kind", ["group", "queue"])
def test_drain_waits_for_retries_and_dead_letters(qute_cluster, kind):
    def handle(job):
        if job.attempt < job.json():
            raise OSError

    client = qute_cluster.client(create_topics=2)
    qute_cluster.create_topic("dead")
    for attempts in 1, 2, 3:
        client.send("jobs", json=attempts)
    for expected in (2, 1), (0, 0):
        report = qute_cluster.drain(client.consumer("jobs", **{kind: "w"}), handle, attempts_max=2, dead_letters="dead")
        assert (report.handled, report.dead_lettered) == expected
    assert texts(qute_cluster.records("dead")) == ["3"]


def test_drain_runs_async_handlers(qute_cluster):
    async def handle(job):
        await client.send("results", job.value)

    client = qute_client.aio.Client(create_topics=1)
    qute_cluster.client(create_topics=1).send("jobs", "x")
    assert qute_cluster.drain(client.consumer("jobs", queue="w"), handle).handled == 1
    assert texts(qute_cluster.records("results")) == ["x"]


def test_waits_for_an_unfinished_job_time_out(qute_cluster):
    client = qute_cluster.client(create_topics=1)
    client.send("jobs", delay=3600)
    with pytest.raises(qute_client.Timeout):
        qute_cluster.drain(client.consumer("jobs", queue="w"), id, timeout=0.2)
    with pytest.raises(qute_client.Timeout):
        qute_cluster.wait_until_read("w", timeout=0.1)


def test_a_lost_answer_repeats_nothing_and_a_crash_repeats_the_job(qute_cluster):
    client = qute_cluster.client(create_topics=1)
    qute_cluster.lose_answers(1, stored=True)
    client.send("jobs", "once")
    assert texts(qute_cluster.records("jobs")) == ["once"]
    with client.consumer("jobs", queue="w") as jobs:
        lost = next(jobs)
        qute_cluster.expire_members("w")
        again = next(jobs)
        assert again.offset == lost.offset and again.ack()
        qute_cluster.wait_until_read("w")


def test_a_client_serves_one_lifespan_after_another(api, qute_cluster):
    client = api.client(qute_cluster.bootstrap, create_topics=1)
    for value in "ab":
        with client:
            client.enqueue("jobs", value)
    assert texts(qute_cluster.records("jobs")) == ["a", "b"]


def test_timeouts_and_delays_pass_while_the_clock_is_frozen(api, qute_cluster):
    client = qute_cluster.client(create_topics=1)
    with freeze_time("2001-01-01"), api.client() as reader:
        client.send("jobs", delay=3600)
        assert reader.consumer("jobs", start="end").poll(0.05) is None
        with pytest.raises(qute_client.Timeout):
            qute_cluster.drain(client.consumer("jobs", queue="w"), id, timeout=0.2)
    assert int(qute_cluster.records("jobs")[0].header("qute-deliver-at")) > time.time() * 1000


@pytest.mark.release
def test_a_cancelled_run_ends_while_the_clock_is_frozen(qute_cluster):
    async def main():
        async def handle(job):
            try:
                running.cancel()
                await asyncio.Future()
            finally:
                await asyncio.sleep(3600)

        running = asyncio.create_task(qute_client.aio.Client().consumer("jobs", queue="w").run(handle, stop_timeout=0))
        await asyncio.wait([running])
        assert running.cancelled()

    qute_cluster.client(create_topics=1).send("jobs")
    with freeze_time("2001-01-01"):
        asyncio.run(main())


def test_json_takes_ids_times_and_decimals(qute_cluster):
    client, when = qute_cluster.client(create_topics=1), datetime(2030, 1, 2, 3, tzinfo=timezone.utc)
    client.send("jobs", json=[UUID(int=1), when, when.date(), when.time(), Decimal("1.10")])
    expected = [str(UUID(int=1)), "2030-01-02T03:00:00+00:00", "2030-01-02", "03:00:00", "1.10"]
    assert qute_cluster.records("jobs")[0].json() == expected
    for refused in {1}, {when: 1}:
        with pytest.raises(TypeError, match="pass it as value"):
            client.send("jobs", json=refused)
