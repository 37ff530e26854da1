"""Clients that stop reading, and brokers that stop answering."""

import json
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from cluster import Cluster, until
from gateways import Gateway, Keys, receive

LARGE = "x" * 1_000_000


@contextmanager
def frozen(cluster):
    cluster.brokers[0].child.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.brokers[0].child.send_signal(signal.SIGCONT)


@pytest.mark.release
def test_unread_answers_stop_no_small_one_and_a_large_one_names_the_cause(cluster, sqs, queue):
    gateway = Gateway(cluster, 2, "--memory 64MiB")
    unread, small, large = queue(VisibilityTimeout=0), queue(), queue(VisibilityTimeout=0)
    for url, body in [*[(unread, LARGE)] * 10, (small, "small"), (large, LARGE)]:
        sqs.send_message(QueueUrl=url, MessageBody=body)
    poll = json.dumps({"QueueUrl": unread, "WaitTimeSeconds": 20})
    request = f"POST / HTTP/1.1\r\nX-Amz-Target: AmazonSQS.ReceiveMessage\r\nContent-Length: {len(poll)}\r\n\r\n{poll}"

    def is_full():
        for _ in range(16):
            # One answer could fit into the socket's buffers.
            sockets.enter_context(socket.create_connection((gateway.host, gateway.port))).sendall(request.encode() * 20)
        return b"--memory" in gateway.raw("ReceiveMessage", {"QueueUrl": large}).body

    with ExitStack() as sockets:
        until("the memory is full", is_full)
        assert gateway.raw("ReceiveMessage", {"QueueUrl": small}).json()["Messages"][0]["Body"] == "small"
    assert receive(gateway.client(), large)[0]["Body"] == LARGE


@pytest.mark.release
def test_batch_behind_a_full_buffer_fails_before_the_sdk_gives_up(cluster, gateway, queue):
    url, sqs = queue(), gateway.client(read_timeout=40, max_pool_connections=50)
    entries = [{"Id": str(it), "MessageBody": LARGE[:100_000]} for it in range(10)]
    sqs.send_message_batch(QueueUrl=url, Entries=entries)

    def send(_):
        with pytest.raises(sqs.exceptions.ClientError, match="Unavailable"):
            sqs.send_message_batch(QueueUrl=url, Entries=entries)

    with frozen(cluster), ThreadPoolExecutor(40) as pool:
        list(pool.map(send, range(40)))


@pytest.mark.release
def test_long_poll_outlasts_an_outage_without_a_known_queue_or_login(tmp_path):
    with Cluster(tmp_path, gateways=0, tls=True) as cluster:
        (tmp_path / "sqs.key").write_text("0123456789abcdef" * 4)
        cluster.add_user("gateway")
        gateway, clients = Gateway(cluster, 0, "--key-file sqs.key"), []
        for user in "known", "new":
            cluster.add_user(user, "all topic:*", "all group:*")
            clients.append(gateway.client(Keys(**cluster.json(f"sqs --key-file sqs.key --print-keys {user}.token"))))
        clients[0].list_queues()

        with frozen(cluster), ThreadPoolExecutor() as pool:
            answers = pool.map(lambda it: it.receive_message(QueueUrl="jobs", WaitTimeSeconds=1), clients)
            assert ["Messages" in it for it in answers] == [False, False]
        assert "a long poll ends without messages" in gateway.process.log()
