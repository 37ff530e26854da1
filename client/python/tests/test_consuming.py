"""Readers, groups and queues in a loop of the program's own."""

import logging
import subprocess
from datetime import datetime, timedelta, timezone
from itertools import islice

import pytest

import qute_client
from apis import stored, texts
from cluster import DEADLINE_S, program, until


@pytest.fixture
def letters(client, topic):
    client.append_at(topic, 0, 0, list("abcde"))
    return topic


def test_a_reader_starts_and_ends_at_positions(qute, letters):
    past = datetime(2020, 1, 1, tzinfo=timezone.utc)
    for start, expected in ("start", "abcde"), (3, "de"), ("end", ""), (past, "abcde"):
        assert texts(stored(qute, letters, start=start)) == list(expected)
    assert texts(qute.consumer(letters, start="end", start_at={(letters, 0): 1}, until=3)) == ["b", "c"]


def test_a_reader_starts_and_ends_at_timestamps(qute, topic):
    for year in 1950, 1965, 1955, 2013:
        qute.send(topic, str(year), partition=0, timestamp=datetime(year, 1, 1, tzinfo=timezone.utc))
    start, end = (qute_client.Timestamp(datetime(year, 1, 1, tzinfo=timezone.utc)) for year in (1960, 2000))
    assert texts(qute.consumer(topic, start=start, until=end)) == ["1965", "1955"]


def test_a_reader_takes_topics_or_partitions(qute, letters):
    other = qute.create_topic(f"{letters}-other", partitions=2).name
    qute.send(other, "x", partition=0)
    qute.send(other, "y", partition=1)
    assert sorted(texts(stored(qute, iter([letters, other])))) == list("abcdexy")
    assert texts(stored(qute, [(other, 1)])) == ["y"]


def test_a_reader_follows_seeks_pauses_and_stops(qute, letters):
    with qute.consumer(letters, start="end") as reader:
        assert reader.poll(0) is None
        qute.send(letters, "f")
        assert reader.poll(DEADLINE_S).text() == "f"
        for position, expected in (2, "c"), ("start", "a"):
            reader.seek([(letters, 0)], position)
            assert next(reader).text() == expected
        reader.pause(letters)
        assert reader.poll(timedelta(milliseconds=20)) is None
        reader.resume(letters)
        assert next(reader).text() == "b"
        reader.stop()
        assert list(reader) == []


def test_batches_are_sequences_and_mix_with_single_records(qute, letters):
    with qute.consumer(letters, until="end") as reader:
        first = next(reader)
        full, rest = reader.batches(3, wait=DEADLINE_S)
    assert texts([first, *full, *rest]) == list("abcde")
    assert (len(full), full[-1].text(), texts(full[:2])) == (3, "d", ["b", "c"])
    assert full.next_offsets() == {(letters, 0): 4}


def test_deleted_records_are_skipped_with_a_warning_or_raise(qute, cluster, letters, caplog):
    cluster.qute(f"topic trim {letters} -p 0 --before 3")
    assert texts(stored(qute, letters, start=1)) == ["d", "e"]
    until("the gap is logged", lambda: letters in caplog.text)
    line = next(it for it in caplog.records if letters in it.getMessage())
    assert (line.name.partition(".")[0], line.levelno) == ("qute_client", logging.WARNING)
    with pytest.raises(qute_client.OutOfRange) as raised:
        stored(qute, letters, start=1, out_of_range="fail")
    assert (raised.value.topic, raised.value.partition) == (letters, 0)


def test_a_reader_goes_back_or_raises_after_a_disk_is_restored(own_cluster, name, caplog):
    def restart_after(*commands):
        own_cluster.brokers[0].stop()
        for command in commands:
            subprocess.run(command, cwd=own_cluster.directory, env={}, check=True, timeout=DEADLINE_S)
        own_cluster.start_broker(0)
        own_cluster.until_ready()

    with qute_client.Client(own_cluster.bootstrap) as client:
        client.create_topic(name, partitions=1)
        client.send(name, "kept")
        restart_after(["cp", "-a", "--sparse=always", "b0", "snapshot"])
        client.send(name, "lost")
        with client.consumer(name) as reader, client.consumer(name, out_of_range="fail") as strict:
            for consumer in reader, strict:
                assert texts(islice(consumer, 2)) == ["kept", "lost"]
                # It must not see the log while that is shorter.
                consumer.pause(name)
            restore = [program("qute-broker"), "restore", "--unsafe", "b0"]
            restart_after(["mv", "b0", "newer"], ["mv", "snapshot", "b0"], restore)
            own_cluster.qute(f"produce {name}", ["new", "newer"])
            reader.resume(name)
            assert texts(islice(reader, 1)) == ["new"]
            until("the loss is logged", lambda: "has lost records" in caplog.text)
            strict.resume(name)
            with pytest.raises(qute_client.OutOfRange):
                next(iter(strict))


def test_a_group_repeats_only_what_was_not_acknowledged(qute, letters):
    with pytest.raises(KeyError), qute.consumer(letters, group=letters) as member:
        a, b, c = islice(member, 3)
        assert a.ack() and c.ack()
        raise KeyError
    assert not b.ack()
    with qute.consumer(letters, group=letters, until="end") as member:
        assert [it.text() for it in member if it.ack()] == ["b", "d", "e"]


def test_commit_stores_an_acknowledged_batch(qute, cluster, letters):
    with qute.consumer(letters, group=letters, instance="first-host", commit_interval=60) as member:
        next(member.batches(2, wait=DEADLINE_S)).ack()
        member.commit()
        assert [it["committed"] for it in cluster.json(f"group lag {letters}")] == [2]
        assert "first-host" in str(cluster.json(f"group describe {letters}"))


def test_closing_the_client_commits_and_leaves(qute, client, letters):
    member = qute.consumer(letters, group=letters, commit_interval=60, session_timeout=120)
    next(member).ack()
    qute.close()
    with client.consumer(letters, group=letters) as successor:
        assert successor.poll(DEADLINE_S).text() == "b"


def test_members_share_partitions(qute, name):
    qute.create_topic(name, partitions=2)
    latest = {}

    def is_shared():
        for number, member in enumerate([one, other]):
            qute.send(name, partition=number)
            while record := member.poll(0.01):
                record.ack()
                latest[record.partition] = number
        return sorted(latest.values()) == [0, 1]

    with qute.consumer(name, group=name) as one, qute.consumer(name, group=name) as other:
        until("each member has a partition", is_shared)


@pytest.mark.parametrize("kind", ["group", "queue"])
def test_a_record_comes_again_until_it_is_acknowledged(qute, topic, kind):
    qute.send(topic, "job")
    with qute.consumer(topic, **{kind: topic}) as member:
        next(member).retry_after(0.01)
        next(member.batches(1)).retry_after(timedelta(0))
        assert next(member).attempt == 3
        last = next(member)
        assert last.attempt == 4 and last.ack()


def test_retry_after_acts_while_the_program_keeps_the_record(qute, topic):
    qute.send(topic, "job")
    with qute.consumer(topic, queue=topic) as jobs:
        held = next(jobs)
        held.retry_after(0)
        assert jobs.poll(DEADLINE_S).attempt == 2


def test_workers_share_one_partition_by_their_slots(qute, letters):
    with qute.consumer(letters, queue=letters, slots=2) as one:
        held = list(islice(one, 2))
        with qute.consumer(letters, queue=letters, slots=3) as other:
            held += islice(other, 3)
            assert sorted(texts(held)) == list("abcde")


def test_a_delayed_job_does_not_start_early(qute, topic):
    due = datetime.now(timezone.utc) + timedelta(seconds=0.4)
    qute.enqueue(topic, "tomorrow", delay=timedelta(days=1))
    qute.enqueue(topic, "soon", delay=0.4)
    qute.send(topic, "soon", deliver_at=due)
    with qute.consumer(topic, queue=topic) as jobs:
        for job in islice(jobs, 2):
            assert job.text() == "soon" and job.ack()
            assert datetime.now(timezone.utc) > due - timedelta(milliseconds=10)


def test_a_job_with_a_bad_due_time_is_refused_alone(qute, topic):
    qute.send(topic, "bad", headers={"qute-deliver-at": "soon"})
    with qute.consumer(topic, queue=topic) as jobs:
        with pytest.raises(qute_client.Refused) as raised:
            next(jobs)
        assert raised.value.record.text() == "bad" and raised.value.record.ack()
        qute.send(topic, "good")
        assert next(jobs).text() == "good"
