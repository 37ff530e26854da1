"""What helps to test a handler: records without a cluster, skipped delays, and its own exceptions."""

import asyncio
from datetime import datetime, timezone

import pytest

from qute_client import Client, Invalid, RetryAfter, Timeout, aio
from qute_client.testing import record


@pytest.fixture(params=[Client, aio.Client], ids=["blocking", "asyncio"])
def drain(qute_cluster, request):
    def drain(handler, delay=None, kind="queue", **policy):
        async def awaited(job):
            await asyncio.sleep(0)
            handler(job)

        qute_cluster.client(create_topics=1).send("jobs", delay=delay)
        jobs = request.param().consumer("jobs", **{kind: "w"})
        return qute_cluster.drain(jobs, handler if request.param is Client else awaited, **policy)

    return drain


def test_a_record_needs_no_cluster():
    when = datetime(1960, 1, 1, tzinfo=timezone.utc)
    job = record(json=[1], key="k", headers={"h": "v"}, timestamp=when, topic="jobs", partition=1, offset=2, attempt=3)
    assert (job.json(), job.key, job.headers, job.timestamp) == ([1], b"k", [("h", b"v")], when)
    assert (job.topic, job.partition, job.offset, job.attempt) == ("jobs", 1, 2, 3)
    assert record().value is None


def test_delays_pauses_and_backoffs_are_skipped(drain):
    def handle(job):
        if job.attempt < 3:
            raise RetryAfter(600) if job.attempt == 1 else OSError

    report = drain(handle, delay=3600, backoff=(600, 600), skip_delays=True)
    assert (report.handled, report.failed_attempts) == (1, 2)


def test_a_group_cannot_skip_delays(drain):
    with pytest.raises(Invalid, match="queue"):
        drain(id, kind="group", skip_delays=True)


@pytest.mark.parametrize("failure", [AssertionError, pytest.fail.Exception])
def test_the_first_failed_assertion_is_raised_before_the_timeout(drain, failure):
    def handle(job):
        raise failure(f"attempt {job.attempt}.")

    with pytest.raises(failure, match=r"attempt 1\."):
        drain(handle, timeout=3600)


@pytest.mark.parametrize("attempts, limit", [(3, None), (5, 5)])
def test_an_assertion_can_stand_for_a_passing_failure(drain, attempts, limit):
    def handle(job):
        assert job.attempt == attempts

    assert drain(handle, attempts_max=limit, backoff=(0, 0)).handled == 1


@pytest.mark.short("blocking")
def test_a_timeout_names_the_handlers_exception(drain):
    with pytest.raises(Timeout, match="skip_delays") as raised:
        drain(lambda _: 1 / 0, timeout=1)
    assert isinstance(raised.value.__cause__, ZeroDivisionError)
