"""The status and the control of a queue's jobs."""

import re
import runpy

import pytest

import qute_client
from cluster import ROOT, until
from qute_client import JobsChanged


def park_one(client, topic, queue):
    def reject(job):
        raise qute_client.GiveUp("notes.txt is no picture")

    client.send(topic)
    with pytest.raises(qute_client.HandlerFailed):
        client.consumer(topic, queue=queue).run(reject)


def test_jobs_are_counted_listed_and_changed(qute, client, topic, name):
    with pytest.raises(qute_client.NotFound):
        qute.queue_status(name)
    park_one(client, topic, name)
    (parked,) = qute.list_jobs(name, state="parked")
    assert (parked.topic, parked.offsets, parked.cause) == (topic, range(1), "GiveUp: notes.txt is no picture")

    written = [qute.send(topic, delay=delay) for delay in (None, 3600, 3600, 3600)]
    assert qute.cancel_jobs(name, "ready") == JobsChanged(changed=1, running=0, delayed=3)
    assert qute.cancel_jobs(name, (topic, written[1])).changed == 1
    assert qute.run_jobs_now(name, (topic, 0, written[2].offset)).changed == 1
    assert qute.cancel_jobs(name, "scheduled").changed == 1
    assert qute.run_jobs_now(name, parked).changed == 1

    qute.pause_queue(name)
    status = qute.queue_status(name)
    assert (status.ready, status.parked, status.cancelled, status.paused) == (2, 0, 3, True)
    qute.resume_queue(name)
    assert not qute.queue_status(name).paused


def test_a_wrong_selection_is_refused(client):
    for jobs in "done", None, qute_client.Written(0, 1), ("t", qute_client.Written(0, None)), ("t", 0, -1), ("t", 0):
        with pytest.raises((TypeError, ValueError), match=r"jobs|offset"):
            client.cancel_jobs("q", jobs)


def test_the_manual_shows_the_output_of_its_program(qute_cluster, capsys, tmp_path):
    section = (ROOT / "docs/PYTHON-JOBS.md").read_text().split("\n## Status and control\n")[1]
    program, output = re.findall(r"^```\w+\n(.*?)^```", section, re.MULTILINE | re.DOTALL)[:2]
    qute_cluster.create_topic("jobs")
    with qute_client.Client() as client:
        park_one(client, "jobs", "resize")
    (tmp_path / "sample.py").write_text(program)
    runpy.run_path(tmp_path / "sample.py")
    assert capsys.readouterr().out == output


def test_dead_letter_in_its_own_topic_is_warned_of(qute_cluster, caplog):
    def reject_first(job):
        if job.offset == 0:
            raise qute_client.GiveUp("no")

    with qute_cluster.client(create_topics=1) as client:
        client.send("jobs")
        qute_cluster.drain(client.consumer("jobs", queue="w"), reject_first, dead_letters="jobs")
    until("the warning is logged", lambda: "choose another topic for dead letters" in caplog.text)
