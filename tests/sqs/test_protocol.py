"""What SDKs hide: the bytes of answers, bad requests, and connections that end early."""

import json
import re
from contextlib import closing
from pathlib import Path
from xml.etree import ElementTree

import pytest

from gateways import Gateway, counts, name_of, receive

MIB = 1 << 20
NO_QUEUE = "AWS.SimpleQueueService.NonExistentQueue"
UNSUPPORTED = "AWS.SimpleQueueService.UnsupportedOperation"
ENTRY = {"Id": "a", "MessageBody": "a", "ReceiptHandle": "a", "VisibilityTimeout": 1}
ACTIONS_ON_A_QUEUE = [
    "SendMessage",
    "SendMessageBatch",
    "ReceiveMessage",
    "DeleteMessage",
    "DeleteMessageBatch",
    "ChangeMessageVisibility",
    "ChangeMessageVisibilityBatch",
    "GetQueueUrl",
    "ListDeadLetterSourceQueues",
    "PurgeQueue",
    "DeleteQueue",
    "GetQueueAttributes",
    "SetQueueAttributes",
    "ListQueueTags",
    "TagQueue",
    "UntagQueue",
]


def error_of(answer):
    """The code and the message of a sender's fault."""
    assert answer.status == 400, answer.body
    code, fault = answer.headers["x-amzn-query-error"].split(";")
    assert fault == "Sender"
    return code, answer.json()["message"]


def start_poll(gateway, url, visibility_s=600):
    """Returns the connection of a long poll on an empty queue."""
    connection = gateway.connect()
    request = json.dumps({"QueueUrl": url, "WaitTimeSeconds": 20, "VisibilityTimeout": visibility_s})
    connection.request("POST", "/", request, {"X-Amz-Target": "AmazonSQS.ReceiveMessage"})
    catch_up(gateway, url)
    return connection


def catch_up(gateway, url):
    """A short poll asks a broker, so the gateway has seen earlier events on its sockets by the time that it answers."""
    assert gateway.raw("ReceiveMessage", {"QueueUrl": url}).json() == {}


def bodies_of(poll):
    with closing(poll):
        response = poll.getresponse()
        answer = json.load(response)
    assert response.status == 200, answer
    return [it["Body"] for it in answer.get("Messages", [])]


def peak_memory_bytes(gateway):
    status = Path(f"/proc/{gateway.process.child.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+) kB", status)[1]) * 1024


def test_answers_leave_out_empty_fields(raw, queue):
    url = queue()
    answers = [
        raw("ReceiveMessage", {"QueueUrl": url}),
        raw("ListQueues", {"QueueNamePrefix": "nothing"}),
        raw("ListQueueTags", {"QueueUrl": url}),
        raw("GetQueueAttributes", {"QueueUrl": url}),
        raw("GetQueueAttributes", {"QueueUrl": url, "AttributeNames": ["Policy", "RedrivePolicy"]}),
    ]
    assert {(it.status, it.headers["Content-Type"], it.body) for it in answers} == {
        (200, "application/x-amz-json-1.0", b"{}")
    }
    assert len({it.headers["x-amzn-RequestId"] for it in answers}) == len(answers)


def test_batch_answer_has_failed_only_after_a_failure(raw, queue):
    url = queue()
    sent = raw("SendMessageBatch", {"QueueUrl": url, "Entries": [{"Id": "a", "MessageBody": "a"}]}).json()
    assert list(sent) == ["Successful"]
    assert set(sent["Successful"][0]) == {"Id", "MessageId", "MD5OfMessageBody"}
    failure = {
        "Id": "a",
        "SenderFault": True,
        "Code": "ReceiptHandleIsInvalid",
        "Message": 'The input receipt handle "a" is not a valid receipt handle.',
    }
    for action in ["DeleteMessageBatch", "ChangeMessageVisibilityBatch"]:
        assert raw(action, {"QueueUrl": url, "Entries": [ENTRY]}).json() == {"Successful": [], "Failed": [failure]}


@pytest.mark.parametrize("action", ["SendMessageBatch", "DeleteMessageBatch", "ChangeMessageVisibilityBatch"])
def test_batch_with_bad_ids_fails_as_a_whole(raw, sqs, queue, action):
    url = queue()
    for ids, code in [
        ([], "EmptyBatchRequest"),
        (list("abcdefghijk"), "TooManyEntriesInBatchRequest"),
        (["a", "b", "a"], "BatchEntryIdsNotDistinct"),
        *((["a", it], "InvalidBatchEntryId") for it in ["", "b:c", "b" * 81, None]),
    ]:
        answer = raw(action, {"QueueUrl": url, "Entries": [{**ENTRY, "Id": it} for it in ids]})
        assert error_of(answer)[0] == f"AWS.SimpleQueueService.{code}"
    assert counts(sqs, url) == (0, 0, 0)


def test_missing_queue_has_one_error_in_every_action(raw, sqs, name):
    request = {"QueueUrl": name, "QueueName": name, "Entries": [ENTRY], **ENTRY}
    for action in ACTIONS_ON_A_QUEUE:
        answer = raw(action, request)
        assert error_of(answer) == (NO_QUEUE, "The specified queue does not exist."), action
        assert answer.json()["__type"] == "com.amazonaws.sqs#QueueDoesNotExist"
    for url in [name, "", "http://localhost/1/no such queue"]:
        with pytest.raises(sqs.exceptions.QueueDoesNotExist, match=NO_QUEUE):
            sqs.send_message(QueueUrl=url, MessageBody="a")


def test_missing_parameter_is_named(raw, queue):
    url = queue()
    for action, request, parameter in [
        ("CreateQueue", b"", "QueueName"),
        ("SendMessage", {"MessageBody": "a"}, "QueueUrl"),
        ("SendMessage", {"QueueUrl": url, "MessageBody": ""}, "MessageBody"),
        ("DeleteMessage", {"QueueUrl": url}, "ReceiptHandle"),
        ("TagQueue", {"QueueUrl": url, "Tags": {}}, "Tags"),
    ]:
        text = f"The request must contain the parameter {parameter}."
        assert error_of(raw(action, request)) == ("MissingParameter", text)


def test_range_error_names_the_parameter_and_the_value(raw, sqs, queue):
    url = queue()
    sqs.send_message(QueueUrl=url, MessageBody="a")
    request = {"QueueUrl": url, "MessageBody": "a", "ReceiptHandle": receive(sqs, url)[0]["ReceiptHandle"]}
    for action, parameter, values in [
        ("ReceiveMessage", "WaitTimeSeconds", [-1, 21]),
        ("ReceiveMessage", "MaxNumberOfMessages", [0, 11]),
        ("ReceiveMessage", "VisibilityTimeout", [-1, 43_201]),
        ("ChangeMessageVisibility", "VisibilityTimeout", [-1, 43_201]),
        ("SendMessage", "DelaySeconds", [-1, 901, 2**63 - 1]),
        ("ListQueues", "MaxResults", [0, 1001]),
    ]:
        for value in values:
            code, text = error_of(raw(action, {**request, parameter: value}))
            assert code == "InvalidParameterValue"
            assert text.startswith(f"Value {value} for parameter {parameter} is invalid. Reason: ")


def test_malformed_json_is_refused_and_the_connection_stays_usable(gateway, sqs, queue):
    url = queue()
    start = b'{"QueueUrl": "%s", "MessageBody": ' % url.encode()
    ends = [b'"a"', b'"a"} {}', b"7}", b'"\xff"}', rb'"\ud83d"}', b'"a", "DelaySeconds": 1.5}', b"[" * 100_000]
    with closing(gateway.connect()) as connection:

        def send(body):
            connection.request("POST", "/", body, {"X-Amz-Target": "AmazonSQS.SendMessage"})
            response = connection.getresponse()
            assert not response.will_close
            return response.status, json.load(response).get("__type")

        for body in [b"null", b"[]", b"Action=SendMessage", *(start + it for it in ends)]:
            assert send(body) == (400, "com.amazon.coral.service#SerializationException"), body[:200]
        assert send(start + b'"a", "FieldOfALaterRelease": [1]}') == (200, None)
    assert counts(sqs, url) == (1, 0, 0)


@pytest.mark.parametrize("is_chunked", [False, True])
def test_huge_body_gets_the_error_of_sqs_and_takes_little_memory(cluster, queue, is_chunked):
    url, gateway = queue(), Gateway(cluster, 2)

    def send(action, mebibytes):
        parts = [b'{"QueueUrl": "%s", "MessageBody": "' % url.encode(), *[b"a" * MIB] * mebibytes, b'"}']
        headers = {"X-Amz-Target": f"AmazonSQS.{action}"}
        if not is_chunked:
            headers["Content-Length"] = str(sum(map(len, parts)))
        with closing(gateway.connect()) as connection:
            connection.request("POST", "/", iter(parts), headers)
            response = connection.getresponse()
            return response.status, json.load(response)["message"]

    too_long = (400, "One or more parameters are invalid. Reason: Message must be shorter than 1048576 bytes.")
    assert send("SendMessage", 2) == too_long
    before = peak_memory_bytes(gateway)
    assert send("SendMessage", 60) == too_long
    assert send("SendMessageBatch", 60) == (400, "Batch requests cannot be longer than 1048576 bytes.")
    assert send("DeleteMessage", 60) == (400, "A request of DeleteMessage cannot be longer than 131072 bytes.")
    assert peak_memory_bytes(gateway) - before < 30 * MIB
    assert gateway.raw("SendMessage", {"QueueUrl": url, "MessageBody": "a"}).status == 200


def test_lacking_feature_is_refused_by_name(raw, sqs, queue, name):
    url = queue()
    refusals = [
        ("CreateQueue", {"QueueName": f"{name}.fifo"}, UNSUPPORTED, "FIFO"),
        ("SendMessage", {"MessageBody": "a", "MessageDeduplicationId": "a"}, "InvalidParameterValue", "FIFO"),
        *((f"{it}Permission", {}, UNSUPPORTED, "qute acl") for it in ["Add", "Remove"]),
        *((f"{it}MessageMoveTask", {}, UNSUPPORTED, "qute redrive") for it in ["Start", "Cancel"]),
        ("ListMessageMoveTasks", {}, UNSUPPORTED, "qute redrive"),
        ("Publish", {}, "InvalidAction", "Publish"),
    ]
    for attribute, value, code, feature in [
        ("FifoQueue", "true", "InvalidAttributeName", "FIFO"),
        ("ContentBasedDeduplication", "true", "InvalidAttributeName", "FIFO"),
        ("DeduplicationScope", "queue", "InvalidAttributeName", "FIFO"),
        ("FifoThroughputLimit", "perQueue", "InvalidAttributeName", "FIFO"),
        ("Policy", '{"Statement": []}', UNSUPPORTED, "IAM"),
        ("RedriveAllowPolicy", '{"redrivePermission": "denyAll"}', UNSUPPORTED, "IAM"),
        ("KmsMasterKeyId", "alias/jobs", UNSUPPORTED, "KMS"),
        ("KmsDataKeyReusePeriodSeconds", "60", UNSUPPORTED, "KMS"),
        ("SqsManagedSseEnabled", "true", UNSUPPORTED, "encryption"),
    ]:
        request = {"QueueName": name, "Attributes": {attribute: value}}
        refusals += [(it, request, code, feature) for it in ["CreateQueue", "SetQueueAttributes"]]
    for action, request, code, feature in refusals:
        refusal = error_of(raw(action, {"QueueUrl": url, **request}))
        assert refusal[0] == code and feature in refusal[1], (action, request, refusal)
    assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix=name)
    assert counts(sqs, url) == (0, 0, 0)


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [("POST", "/", b"Action=ListQueues"), ("POST", "/", b"Action=Publish"), ("GET", "/?Action=ListQueues", b"")],
)
def test_query_protocol_gets_its_refusal_in_xml(raw, method, path, body):
    answer = raw(None, body, {"Content-Type": "application/x-www-form-urlencoded"}, method, path)
    error = ElementTree.fromstring(answer.body).find("{*}Error")
    assert (answer.status, error.findtext("{*}Code")) == (400, UNSUPPORTED)
    assert "neither the Query protocol nor SNS" in error.findtext("{*}Message")


def test_url_follows_the_request(raw, queue, name):
    queue(name)
    for headers, origin in [
        ({"Host": "queues:9324"}, "http://queues:9324"),
        ({"Host": "[::1]:80"}, "http://[::1]:80"),
        ({"Host": "queues.test", "X-Forwarded-Proto": "https"}, "https://queues.test"),
    ]:
        url = f"{origin}/000000000000/{name}"
        for action in ["CreateQueue", "GetQueueUrl"]:
            assert raw(action, {"QueueName": name}, headers).json() == {"QueueUrl": url}
        assert raw("ListQueues", {"QueueNamePrefix": name}, headers).json() == {"QueueUrls": [url]}


def test_only_the_name_in_a_url_counts(raw, sqs, queue, name):
    url = queue(name)
    urls = [name, f"/queue/{name}", f"{url}/", f"https://queues.test/123456789012/{name}"]
    for given, path in zip(urls, ["/", "/sqs/", f"/000000000000/{name}", "/?a=b"], strict=True):
        assert raw("SendMessage", {"QueueUrl": given, "MessageBody": "a"}, path=path).status == 200
    assert counts(sqs, url) == (len(urls), 0, 0)


def test_long_poll_wakes_for_a_send_and_for_a_changed_visibility(gateway, other, queue):
    url = queue()
    poll = start_poll(gateway, url)
    other.send_message(QueueUrl=url, MessageBody="new")
    assert bodies_of(poll) == ["new"]
    for seconds in [0, 1]:
        other.send_message(QueueUrl=url, MessageBody=f"after {seconds}")
        (message,) = receive(other, url, VisibilityTimeout=600)
        poll = start_poll(gateway, url)
        other.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds)
        assert bodies_of(poll) == [f"after {seconds}"]


def test_abandoned_long_poll_takes_no_message(gateway, other, queue):
    url = queue()
    start_poll(gateway, url).close()
    catch_up(gateway, url)
    other.send_message(QueueUrl=url, MessageBody="a")
    assert receive(other, url)[0]["Attributes"]["ApproximateReceiveCount"] == "1"


def test_sigterm_ends_a_long_poll_with_an_empty_answer_and_keeps_leases(cluster, sqs, queue):
    url, gateway = queue(VisibilityTimeout=600), Gateway(cluster, 2)
    sqs.send_message(QueueUrl=url, MessageBody="a")
    (message,) = receive(gateway.client(), url)
    poll = start_poll(gateway, url)
    gateway.process.stop()
    assert bodies_of(poll) == []
    assert "still keep it waiting" not in gateway.process.log()
    assert counts(sqs, url) == (0, 1, 0)
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    assert counts(sqs, url) == (0, 0, 0)


def test_long_poll_of_a_deleted_queue_hides_nothing_in_its_successor(gateway, other, queue):
    url = queue()
    poll = start_poll(gateway, url)
    other.delete_queue(QueueUrl=url)
    other.create_queue(QueueName=name_of(url))
    other.send_message(QueueUrl=url, MessageBody="new")
    # The old poll may get the message, but then its client has to see it.
    messages = other.receive_message(QueueUrl=url, VisibilityTimeout=600).get("Messages", [])
    if messages:
        poll.close()
        assert messages[0]["Body"] == "new"
    else:
        assert bodies_of(poll) == ["new"]
    assert counts(other, url) == (0, 1, 0)


def test_long_poll_of_a_deleted_queue_takes_the_timeout_of_its_successor(gateway, other, queue):
    url = queue(VisibilityTimeout=0)
    poll = start_poll(gateway, url, visibility_s=None)
    other.delete_queue(QueueUrl=url)
    other.create_queue(QueueName=name_of(url), Attributes={"VisibilityTimeout": "600"})
    other.send_message(QueueUrl=url, MessageBody="new")
    with closing(poll):
        # The gateway may have looked while there was no queue.
        if poll.getresponse().status != 200:
            receive(other, url)
    assert counts(other, url) == (0, 1, 0)
