"""The SDKs and frameworks, with nothing but an endpoint and keys, and the blocks of docs/SQS.md."""

import re
import sys
from pathlib import Path

import pytest

from cluster import ROOT, program, until
from gateways import counts, receive, while_running
from programs import celery_worker, handled, start_celery, start_spring, start_worker

LANGUAGES = ["node", pytest.param("go", marks=pytest.mark.release), pytest.param("java", marks=pytest.mark.release)]
MANUAL = (ROOT / "docs/SQS.md").read_text()


def blocks(language):
    return re.findall(rf"^```{language}\n(.*?)^```", MANUAL, re.MULTILINE | re.DOTALL)


@pytest.mark.parametrize(
    ("language", "file"), [("js", "worker.js"), ("go", "go/main.go"), ("java", "Worker.java"), ("python", "tasks.py")]
)
def test_manual_shows_the_example(language, file):
    assert blocks(language) == [(ROOT / "examples/sqs" / file).read_text()]


def test_first_steps_of_the_manual_work_with_qute_dev(cluster):
    start, walk, *_ = blocks("sh")
    port = cluster.reserve_dev_port()
    dev = cluster.start("dev", [program("qute"), *start.split()[1:], *f"--port {port} --sqs-port 0".split()])
    while_running(dev, "it prints both addresses", lambda: len(dev.lines()) == 2)
    url = dev.lines()[1].removeprefix("sqs ")
    assert "http://127.0.0.1:9324" in walk
    script = f'qute() {{ {program("qute")} -b 127.0.0.1:{port} "$@"; }}\n{walk.replace("http://127.0.0.1:9324", url)}'
    variables = f"PATH={Path(sys.executable).parent}:/usr/bin:/bin", "AWS_EC2_METADATA_DISABLED=true"
    output = cluster.start("walk", ["env", *variables, "bash", "-ec", script]).finish()
    assert ["ready", "2"] in [it.split()[:2] for it in output]
    assert cluster.start("qute", [program("qute"), *f"-b 127.0.0.1:{port} consume jobs -e".split()]).finish() == [
        "cat.png",
        "dog.png",
    ]
    dev.stop()


def test_boto3_sends_receives_and_deletes_through_different_gateways(sqs, other, queue):
    url = queue()
    attributes = {"size": {"DataType": "Number", "StringValue": "3"}}
    sent = sqs.send_message(QueueUrl=url, MessageBody="thé", MessageAttributes=attributes)
    [message] = receive(other, url)
    assert (message["MessageId"], message["Body"]) == (sent["MessageId"], "thé")
    assert message["MessageAttributes"] == attributes
    assert counts(sqs, url) == (0, 1, 0)
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    assert counts(other, url) == (0, 0, 0)


@pytest.mark.parametrize("language", LANGUAGES)
def test_worker_handles_and_deletes_each_message_once(gateway, sqs, queue, language):
    url = queue()
    bodies = [f"thé 🍵 {it}" for it in range(10)]
    sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": str(id), "MessageBody": it} for id, it in enumerate(bodies)])
    worker = start_worker(language, gateway, url)
    while_running(worker, "it has handled the backlog", lambda: len(handled(worker)) >= 10)
    sqs.send_message(QueueUrl=url, MessageBody="late", DelaySeconds=1)
    while_running(worker, "it has handled all", lambda: "late" in handled(worker) and counts(sqs, url) == (0, 0, 0))
    assert sorted(handled(worker)) == sorted([*bodies, "late"])
    assert "error" not in worker.log().lower()


def test_celery_creates_its_queue_and_runs_tasks_now_and_later(gateway, sqs, name):
    with celery_worker(gateway, name) as worker:
        for arguments in ['--args=["cat.png"]'], ['--args=["dog.png"]', "--countdown=1"]:
            start_celery(gateway, ["-A", "tasks", "call", "tasks.resize", f"--queue={name}", *arguments]).finish()
        url = sqs.get_queue_url(QueueName=name)["QueueUrl"]
        while_running(worker, "all is done", lambda: len(handled(worker)) >= 2 and counts(sqs, url) == (0, 0, 0))
        assert sorted(handled(worker)) == ["cat.png", "dog.png"]
        assert "Traceback" not in worker.log()


@pytest.mark.release
def test_spring_creates_its_queue_sends_retries_and_deletes(gateway, sqs, name):
    spring = start_spring(gateway, name)
    while_running(spring, "it has handled all", lambda: len(handled(spring)) >= 3)
    url = sqs.get_queue_url(QueueName=name)["QueueUrl"]
    until("it has deleted all", lambda: counts(sqs, url) == (0, 0, 0))
    assert sorted(handled(spring)) == ["1 thé in attempt 1", "2 milk in attempt 2", "3 rice in attempt 1"]
