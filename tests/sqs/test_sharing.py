"""One queue for SQS's clients and Qute's own, and the commands for operators."""

import json
import sys

import pytest

from cluster import until
from gateways import counts, name_of, receive, redrive_policy, while_running
from programs import handled, start_worker


def delete(sqs, url, messages):
    for message in messages:
        sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


def bodies(messages):
    return sorted(it["Body"] for it in messages)


def states(cluster, name):
    described = cluster.json(f"queue describe {name}")
    names = ["ready", "running", "scheduled", "retrying", "parked", "finished", "cancelled", "dropped"]
    return {it: described[it] for it in names if described[it]}


def test_records_of_qute_produce_are_messages_with_attributes(sqs, queue, qute, name):
    url = queue(name)
    qute(f"produce {name} -H colour=red", ["cat.png"])
    [message] = receive(sqs, url, VisibilityTimeout=0)
    assert message["Body"] == "cat.png"
    assert message["MessageAttributes"] == {"colour": {"DataType": "String", "StringValue": "red"}}
    [again] = receive(sqs, url)
    assert again["MessageId"] == message["MessageId"]


def test_jobs_from_python_reach_a_worker_in_node(gateway, cluster, sqs, queue, name):
    url = queue(name)
    program = f"""
import qute_client
with qute_client.Client({cluster.seeds[0]!r}) as client:
    client.send({name!r}, json={{"file": "cat.png"}})
    client.send({name!r}, "later", delay=1)
"""
    cluster.start("python", [sys.executable, "-c", program]).finish()
    worker = start_worker("node", gateway, url)
    while_running(worker, "all is done", lambda: len(handled(worker)) >= 2 and counts(sqs, url) == (0, 0, 0))
    assert sorted(handled(worker)) == ["later", '{"file":"cat.png"}']


def test_qute_work_handles_messages_but_not_those_in_flight(cluster, sqs, queue, name):
    url = queue(name)
    sqs.send_message(QueueUrl=url, MessageBody="taken")
    [taken] = receive(sqs, url, VisibilityTimeout=600)
    sqs.send_message(QueueUrl=url, MessageBody="now")
    sqs.send_message(QueueUrl=url, MessageBody="later", DelaySeconds=1)
    worker = cluster.start_qute(f"work {name} -q {name} -- grep .", "worker")
    while_running(worker, "it has done two", lambda: states(cluster, name) == {"running": 1, "finished": 2})
    assert sorted(worker.lines()) == ["later", "now"]

    sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=taken["ReceiptHandle"], VisibilityTimeout=0)
    while_running(worker, "it has done all", lambda: counts(sqs, url) == (0, 0, 0))
    assert sorted(worker.stop()) == ["later", "now", "taken"]


def test_create_queue_adopts_a_topic_with_its_records_and_partitions(cluster, sqs, queue, qute, name):
    qute(f"topic create {name} --partitions 3")
    for partition in range(3):
        qute(f"produce {name} -p {partition}", [str(partition)])
    assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix=name)
    with pytest.raises(sqs.exceptions.QueueDoesNotExist, match="CreateQueue adopts it"):
        sqs.get_queue_url(QueueName=name)
    url = queue(name)
    assert bodies(receive(sqs, url, 3)) == ["0", "1", "2"]
    sqs.delete_queue(QueueUrl=url)
    assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix=name)
    assert sorted(qute(f"consume {name} -e")) == ["0", "1", "2"]


def test_delete_queue_deletes_a_topic_that_was_created_as_a_queue(cluster, sqs, queue, name):
    url = queue(name)
    assert len(cluster.partitions(name)) == 1
    sqs.delete_queue(QueueUrl=url)
    assert cluster.start_qute(f"topic describe {name}").wait() != 0


def test_added_partitions_are_served(sqs, queue, qute, name):
    url = queue(name)
    sqs.send_message(QueueUrl=url, MessageBody="old")
    delete(sqs, url, receive(sqs, url))
    qute(f"topic add-partitions {name} 2")
    qute(f"produce {name} -p 1", ["new"])
    assert bodies(receive(sqs, url)) == ["new"]


def test_qute_queue_shows_cancels_pauses_and_hurries_messages(cluster, sqs, queue, qute, name):
    url = queue(name)
    sqs.send_message(QueueUrl=url, MessageBody="delayed", DelaySeconds=900)
    for body in "deleted", "running":
        sqs.send_message(QueueUrl=url, MessageBody=body)
    delete(sqs, url, [it for it in receive(sqs, url, 2, VisibilityTimeout=600) if it["Body"] == "deleted"])
    for body in "cancelled", "ready":
        sqs.send_message(QueueUrl=url, MessageBody=body)
    expected = {"scheduled": 1, "finished": 1, "running": 1, "ready": 2}
    until("it shows all states", lambda: states(cluster, name) == expected)
    jobs = {it["offset"]: it["state"] for it in cluster.json(f"queue jobs {name}")}
    assert jobs == {0: "scheduled", 2: "running", 3: "ready"}

    qute(f"queue cancel {name} {name}/0@3")
    qute(f"queue run-now {name} {name}/0@0")
    assert cluster.start_qute(f"queue run-now {name} {name}/0@2").wait() == 1
    qute(f"queue pause {name}")
    assert "Messages" not in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=1)
    qute(f"queue resume {name}")
    assert bodies(receive(sqs, url, 2, VisibilityTimeout=600)) == ["delayed", "ready"]
    assert counts(sqs, url) == (0, 3, 0)


def test_redrive_moves_the_letters_that_no_client_has_deleted(cluster, sqs, queue, name):
    dead = queue()
    url = queue(name, RedrivePolicy=redrive_policy(dead, 1))
    for body in "deleted", "seen", "unseen":
        sqs.send_message(QueueUrl=url, MessageBody=body)
        receive(sqs, url, VisibilityTimeout=0)
        until(
            "it is a dead letter",
            lambda: "Messages" not in sqs.receive_message(QueueUrl=url) and counts(sqs, url) == (0, 0, 0),
        )
        if body == "deleted":
            delete(sqs, dead, receive(sqs, dead))
        if body == "seen":
            receive(sqs, dead, VisibilityTimeout=0)
    assert counts(sqs, dead) == (2, 0, 0)
    assert [it["message"] for it in findings(cluster, name_of(dead))] == ["2 dead letters not redriven"]

    plan = cluster.json(f"redrive {name_of(dead)}")
    assert [(it["topic"], it["records"]) for it in plan["causes"]] == [(name, 2)]
    assert counts(sqs, dead) == (2, 0, 0)
    cluster.qute(f"redrive {name_of(dead)} --execute")
    assert counts(sqs, dead) == (0, 0, 0)
    assert counts(sqs, url) == (2, 0, 0)
    messages = receive(sqs, url, 2)
    assert bodies(messages) == ["seen", "unseen"]
    assert [it["Attributes"]["ApproximateReceiveCount"] for it in messages] == ["1", "1"]
    assert cluster.json(f"redrive {name_of(dead)} --execute")["causes"] == []


def findings(cluster, name):
    """What `qute doctor` dislikes about this queue. Its exit code also depends on the queues of other tests."""
    doctor = cluster.start_qute("doctor --output json --timeout 50s")
    doctor.wait()
    checks = [it for it in json.loads("".join(doctor.lines()))["checks"] if it["status"] != "ok"]
    assert [it for it in checks if it["message"].startswith("not all")] == []
    return [it for it in checks if name in json.dumps(it)]


def test_record_that_is_no_text_is_parked_and_stops_no_other(cluster, sqs, queue, name):
    url = queue(name)
    sqs.send_message(QueueUrl=url, MessageBody="before")
    [before] = receive(sqs, url, VisibilityTimeout=600)
    assert findings(cluster, name) == []

    (cluster.directory / name).write_bytes(b"\xff\xfe")
    cluster.qute(f"produce {name} --file {name}")
    sqs.send_message(QueueUrl=url, MessageBody="after")
    [after] = receive(sqs, url)
    assert after["Body"] == "after"
    delete(sqs, url, [before, after])
    until("it is parked", lambda: states(cluster, name) == {"parked": 1, "finished": 2})
    [job] = cluster.json(f"queue jobs {name}")
    assert job["offset"] == 1 and "UTF-8" in job["cause"]
    assert any("parked" in it["message"] for it in findings(cluster, name))
    assert "Messages" not in sqs.receive_message(QueueUrl=url)


def test_doctor_accepts_a_retention_period_but_no_shorter_retention(cluster, sqs, queue, name):
    url = queue(name, MessageRetentionPeriod=3600)
    sqs.send_message(QueueUrl=url, MessageBody="a")
    receive(sqs, url)
    assert findings(cluster, name) == []
    cluster.qute(f"topic alter {name} --set retention_ms=10m")
    assert [it["check"] for it in findings(cluster, name)] == ["retention"]
