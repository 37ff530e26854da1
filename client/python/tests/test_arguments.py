"""A wrong argument raises without a broker, and the text names it."""

from datetime import datetime, timedelta, timezone
from functools import partial

import pytest

from qute_client import NewRecord, RetryAfter

NAIVE = datetime(2030, 1, 1)
# Values of a wrong type, and wrong values of the right type.
DURATION = ["1s", True], [-1, float("nan"), timedelta(seconds=-1)]
NUMBER = ["1", 1.5, True], [-1, 2**64]
COUNT = NUMBER[0], [0, *NUMBER[1]]
TEXT = [1, b"x"], ["\udc80"]
NAME = TEXT[0], ["", "\udc80"]
CHOICE = [1], ["other"]
FLAG = ["no"], []
PATH = [1], []
TIME = [1.5, "today", NAIVE.date()], [NAIVE]
POSITION = [1.5, True], ["earliest", -1, NAIVE]
DATA = [1, {"a": 1}, [1, 2]], ["\udc80"]
TOPICS = [None, 1, b"jobs", [1], [("jobs", "0")]], [[], "a b", [("jobs", -1)]]
CONFIG = ["a=b", {1: "a"}, {"retention_ms": 1.5}], []
RECORD = {
    "value": DATA,
    "key": DATA,
    "json": ([object(), b"x"], [float("nan")]),
    "headers": ([1, "ab", ["ab"], {1: "a"}, {"a": 1}], []),
    "timestamp": TIME,
}


@pytest.fixture
def offline(api):
    with api.client(call_timeout=0.2, delivery_timeout=0.2) as client:
        yield client


def assert_refused(call, **arguments):
    wrong = []
    for name, cases in arguments.items():
        for expected, values in zip([TypeError, ValueError], cases, strict=True):
            for value in values:
                try:
                    outcome = call(**{name: value})
                except (TypeError, ValueError) as error:
                    outcome = error
                if not (isinstance(outcome, expected) and name in str(outcome)):
                    wrong.append(f"{name}={value!r}: {outcome!r}")
    assert not wrong, "\n".join(wrong)


def test_settings_of_a_client(api, offline):
    assert_refused(api.client, bootstrap=([1, [1]], ["", [], "127.0.0.1:port"]), client_name=TEXT, rack=TEXT)
    assert_refused(api.client, ca=PATH, certificate=PATH, key=PATH, token_file=PATH)
    assert_refused(api.client, call_timeout=DURATION, linger=DURATION, delivery_timeout=DURATION)
    assert_refused(api.client, batch_bytes=COUNT, buffer_bytes=COUNT, create_topics=COUNT)
    assert_refused(api.client, compression=CHOICE, kafka_partitioner=CHOICE)
    assert_refused(offline.close, timeout=DURATION)


@pytest.mark.parametrize("call", ["send", "enqueue"])
def test_fields_of_a_record(offline, call):
    write = partial(getattr(offline, call), topic="jobs")
    assert_refused(write, topic=NAME, partition=NUMBER, delay=DURATION, deliver_at=TIME, **RECORD)
    with pytest.raises((TypeError, ValueError), match="value.*json"):
        write(value="x", json=1)
    with pytest.raises((TypeError, ValueError), match="delay.*deliver_at"):
        write(delay=1, deliver_at=datetime.now(timezone.utc))


def test_conditional_appends(offline):
    append = partial(offline.append_at, topic="jobs", partition=0, offset=0, records=["x"])
    assert_refused(append, topic=NAME, partition=NUMBER, offset=NUMBER, records=([1, "ab", b"ab", {"a": 1}, [1]], []))
    assert_refused(NewRecord, **RECORD)


def test_administration(offline):
    create = partial(offline.create_topic, name="jobs")
    assert_refused(create, name=NAME, partitions=COUNT, replicas=COUNT, config=CONFIG, exist_ok=FLAG)
    assert_refused(partial(offline.alter_topic, "jobs"), config=CONFIG)
    assert_refused(partial(offline.grow_topic, "jobs"), partitions=COUNT)
    assert_refused(offline.describe_topic, name=NAME)
    assert_refused(offline.delete_topic, name=NAME)


def test_settings_of_a_consumer(offline):
    reader = partial(offline.consumer, topics="jobs")
    assert_refused(reader, topics=TOPICS, group=NAME, queue=NAME, start=POSITION, until=POSITION, out_of_range=CHOICE)
    assert_refused(reader, start_at=([1, {1: 1}], [{("jobs", 0): -1}]), buffer_bytes=COUNT, nearest_replica=FLAG)
    member = partial(reader, group="g")
    assert_refused(member, instance=TEXT, session_timeout=DURATION, commit_interval=DURATION, revoke_timeout=DURATION)
    worker = partial(reader, queue="q")
    assert_refused(worker, slots=COUNT, group=([], ["g"]), until=([], ["end"]), instance=([], ["i"]))


def test_calls_of_a_consumer(offline):
    reader = offline.consumer("jobs")
    assert_refused(reader.poll, timeout=DURATION)
    assert_refused(reader.batches, size=COUNT, wait=DURATION)
    assert_refused(partial(reader.seek, topics="jobs", position=0), topics=TOPICS, position=POSITION)
    assert_refused(reader.pause, topics=TOPICS)
    assert_refused(reader.resume, topics=TOPICS)
    assert_refused(reader.close, timeout=DURATION)


def test_policy_of_a_run(api, offline):
    run = partial(offline.consumer("jobs", queue="q").run, handler=api.handler(id))
    assert_refused(run, handler=([None, "resize"], []), dead_letters=NAME, order_by=CHOICE)
    assert_refused(run, concurrency=COUNT, attempts_max=COUNT, crashes_max=COUNT, keep_going=FLAG, handle_signals=FLAG)
    assert_refused(run, retry_for=DURATION, attempt_timeout=DURATION, stop_timeout=DURATION)
    assert_refused(run, backoff=([1, ("a", 1)], [(-1, 1), (2, 1)]))
    assert_refused(run, order_by=([], ["key", "partition"]))
    assert_refused(RetryAfter, pause=DURATION)
