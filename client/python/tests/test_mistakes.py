"""Common first mistakes are named, and the program is not blamed for others."""

from concurrent.futures import Future

import pytest

from cluster import until
from qute_client import Client, HandlerFailed, NotFound, NotWritten, QuteError


def test_waiting_for_an_unreachable_cluster_is_logged(nowhere, caplog):
    with Client(nowhere) as client:
        assert client.consumer("jobs").poll(0) is None
        until("the address is logged", lambda: nowhere in caplog.text)


def test_a_handler_that_cannot_take_a_record_is_refused(client, topic):
    for handler in (lambda: None), (lambda width, height: None):
        with pytest.raises(TypeError, match="one argument"):
            client.consumer(topic, group=topic, until="end").run(handler)


def test_a_failed_run_does_not_warn_of_dropped_records(client, topic, caplog):
    client.send(topic, "{")
    with pytest.raises(HandlerFailed):
        client.consumer(topic, group=topic).run(lambda record: record.json())
    with client.consumer("missing", group=topic):
        until("a later line is logged", lambda: "missing" in caplog.text)
    assert not [it for it in caplog.messages if "dropped" in it and topic in it]


def test_a_send_names_the_unreachable_address(nowhere):
    with Client(nowhere, delivery_timeout=1) as client, pytest.raises(NotWritten, match=nowhere):
        client.send("jobs", "x")


@pytest.mark.parametrize("ca, code", [("ca.pem", "unauthenticated"), ("missing.pem", "tls")])
def test_wrong_credentials_are_no_outage_to_wait_for(tls_cluster, ca, code):
    with Client(tls_cluster.bootstrap, ca=tls_cluster.directory / ca, delivery_timeout=3600) as client:
        for call in (lambda: client.send("jobs", "x")), (lambda: client.consumer("jobs", queue="q").run(print)):
            with pytest.raises(QuteError) as raised:
                call()
            assert raised.value.code == code


def test_a_returned_future_is_not_done(api, qute, topic):
    qute.send(topic, "job")
    with pytest.raises(TypeError, match="Future"):
        qute.consumer(topic, group=topic, until="end").run(api.handler(lambda _: Future()))


def test_a_failed_opening_is_tried_again(client, name):
    reader = client.consumer(name)
    with pytest.raises(NotFound):
        next(reader)
    client.send(client.create_topic(name).name, "x")
    assert next(reader).text() == "x"


def test_an_acknowledgement_without_its_consumer_is_logged(client, topic, caplog):
    client.send(topic, "job")
    job = next(client.consumer(topic, queue=topic))
    assert not job.ack()
    until("it is logged", lambda: "its consumer is gone" in caplog.text)


@pytest.mark.parametrize("flushes", [False, True])
def test_a_handler_that_only_enqueues_is_logged(api, qute, client, topic, dead_letters, caplog, flushes):
    def handle(job):
        client.enqueue(dead_letters, "result")
        if flushes:
            client.flush()

    qute.send(topic, "job")
    qute.consumer(topic, group=topic, until="end").run(api.handler(handle))
    assert ("without flush" in caplog.text) != flushes


def test_another_systems_url_is_named():
    with pytest.raises(ValueError, match="scheme"):
        Client("redis://127.0.0.1:1/0")
