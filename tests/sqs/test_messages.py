"""Messages: their contents and digests, their visibility, and dead letters."""

import hashlib
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from cluster import until
from gateways import Gateway, counts, name_of, receive, redrive_policy

KIB = 1024
TRACE = "Root=1-67891233-abcdef012345678912345678;Sampled=1"


def attribute(value, data_type="String"):
    return {"DataType": data_type, "BinaryValue" if isinstance(value, bytes) else "StringValue": value}


def digest(attributes):
    """What SDKs compare with MD5OfMessageAttributes. Without attributes, they expect no such field."""

    def sized(value):
        value = value if isinstance(value, bytes) else value.encode()
        return len(value).to_bytes(4) + value

    content = b""
    for name, it in sorted(attributes.items()):
        kind, value = (b"\2", it["BinaryValue"]) if "BinaryValue" in it else (b"\1", it["StringValue"])
        content += sized(name) + sized(it["DataType"]) + kind + sized(value)
    return hashlib.md5(content).hexdigest() if attributes else None


def send_both_ways(sqs, url, **message):
    """Returns the answers of SendMessage and of SendMessageBatch."""
    single = sqs.send_message(QueueUrl=url, **message)
    return [single, *sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": "a", **message}])["Successful"]]


def receive_count(message):
    return int(message["Attributes"]["ApproximateReceiveCount"])


def change(sqs, url, message, seconds):
    sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds)


def delete(sqs, url, message):
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


def test_bodies_come_back_unchanged(sqs, raw, queue):
    url = queue()
    for body in [" ", "a\r\n\tb\r", "&quot;<a>\\", "注文 – 🙂", "\ud7ff\ue000\ufffd\U0010ffff"]:
        # boto3 writes an emoji as two escaped surrogates, and other SDKs write UTF-8.
        unescaped = json.dumps({"QueueUrl": url, "MessageBody": body}, ensure_ascii=False).encode()
        sent = [*send_both_ways(sqs, url, MessageBody=body), raw("SendMessage", unescaped).json()]
        md5 = hashlib.md5(body.encode()).hexdigest()
        assert [it["MD5OfMessageBody"] for it in sent] == [md5] * 3
        received = {it["MessageId"]: (it["Body"], it["MD5OfBody"]) for it in receive(sqs, url, 3)}
        assert received == {it["MessageId"]: (body, md5) for it in sent}


def test_attributes_keep_their_types_values_and_digest(sqs, queue):
    url = queue()
    known = {"timestamp": attribute("1493147359900", "Number")}
    assert digest(known) == "235c5c510d26fb653d073faed50ae77c"
    varied = {
        "text": attribute("注文 – 🙂\r", "String.custom"),
        "Long": attribute("0042.50", "Number.java.lang.Long"),
        "every-byte": attribute(bytes(range(256)), "Binary.gz"),
        "base64": attribute(b"aGVsbG8=", "Binary"),
        "größe.1": attribute(" "),
        "n" * 256: attribute("a"),
    }
    for attributes in [{}, known, varied]:
        sent = send_both_ways(sqs, url, MessageBody="a", MessageAttributes=attributes)
        received = receive(sqs, url, 2)
        assert [it.get("MD5OfMessageAttributes") for it in sent + received] == [digest(attributes)] * 4
        assert [it.get("MessageAttributes") for it in received] == [attributes or None] * 2


def test_filters_choose_attributes_and_the_digest_covers_only_those(sqs, queue):
    url = queue(VisibilityTimeout=0)
    attributes = {it: attribute(it, "String.custom") for it in ["order", "order.id", "origin", "user"]}
    sqs.send_message(QueueUrl=url, MessageBody="a", MessageAttributes=attributes, MessageGroupId="shop")
    for filters, names in [
        *(([it], list(attributes)) for it in ["All", ".*", "*"]),
        ([], []),
        (["unknown", "AWS.", "qute-job-id", "qute.*"], []),
        (["order", "user"], ["order", "user"]),
        (["or.*"], ["order", "order.id", "origin"]),
    ]:
        (message,) = receive(sqs, url, MessageAttributeNames=filters)
        expected = {it: attributes[it] for it in names}
        assert message.get("MessageAttributes", {}) == expected, filters
        assert message.get("MD5OfMessageAttributes") == digest(expected)


def test_system_attributes_are_returned_on_request(sqs, queue):
    url, began_ms = queue(VisibilityTimeout=0), int(time.time() * 1000)
    sqs.send_message(QueueUrl=url, MessageBody="a", MessageGroupId="shop")
    first, second = (receive(sqs, url)[0]["Attributes"] for _ in range(2))
    assert second == {**first, "ApproximateReceiveCount": "2"}
    sent_ms, received_ms = int(first.pop("SentTimestamp")), int(first.pop("ApproximateFirstReceiveTimestamp"))
    assert began_ms <= sent_ms <= received_ms <= time.time() * 1000
    assert first == {"SenderId": "000000000000", "ApproximateReceiveCount": "1", "MessageGroupId": "shop"}
    assert "Attributes" not in receive(sqs, url, AttributeNames=[])[0]
    (message,) = receive(sqs, url, AttributeNames=["SenderId"], MessageSystemAttributeNames=["SentTimestamp"])
    assert set(message["Attributes"]) == {"SenderId", "SentTimestamp"}


def test_trace_header_is_kept_and_has_its_own_digest(sqs, raw, queue):
    url, system = queue(), {"AWSTraceHeader": attribute(TRACE)}
    for sent in send_both_ways(sqs, url, MessageBody="a", MessageSystemAttributes=system):
        assert (sent["MD5OfMessageSystemAttributes"], sent.get("MD5OfMessageAttributes")) == (digest(system), None)
    raw("SendMessage", {"QueueUrl": url, "MessageBody": "a"}, {"X-Amzn-Trace-Id": TRACE})
    for message in receive(sqs, url, 3):
        assert (message["Attributes"]["AWSTraceHeader"], message.get("MessageAttributes")) == (TRACE, None)


def test_invalid_message_is_refused_and_its_batch_goes_on(sqs, queue):
    url = queue(MaximumMessageSize=KIB)
    names = ["", "aWs.a", "Amazon.a", ".a", "a.", "a..b", "a b", "a§", "n" * 257, "qute-deliver-at"]
    values = [
        attribute(""),
        attribute("\b"),
        attribute("a", "Text"),
        attribute("a", "Number"),
        attribute("a", "Binary"),
    ]
    fields = [
        *({"MessageAttributes": {it: attribute("1")}} for it in names),
        *({"MessageAttributes": {"a": it}} for it in values),
        *({"MessageGroupId": it} for it in ["", "a b", "g" * 129]),
        {"MessageAttributes": {it: attribute("1") for it in "abcdefghijk"}},
        {"MessageSystemAttributes": {"SenderId": attribute("1")}},
        {"MessageBody": "a" * (KIB + 1)},
    ]
    cases = [({"MessageBody": "a", **it}, "InvalidParameterValue") for it in fields]
    cases += [({"MessageBody": it}, "InvalidMessageContents") for it in ["\0", "a\x1f", "\ufffe"]]
    for message, code in cases:
        with pytest.raises(ClientError, match=code):
            sqs.send_message(QueueUrl=url, **message)
        entries = [{"Id": "bad", **message}, {"Id": "good", "MessageBody": "a"}]
        answer = sqs.send_message_batch(QueueUrl=url, Entries=entries)
        assert [(it["Id"], it["Code"], it["SenderFault"]) for it in answer["Failed"]] == [("bad", code, True)]
        assert [it["Id"] for it in answer["Successful"]] == ["good"]
    assert counts(sqs, url) == (len(cases), 0, 0)


def test_size_counts_the_bytes_of_the_body_and_the_attributes(sqs, queue):
    url, attributes = queue(MaximumMessageSize=KIB), {"name": attribute(b"\0" * 14, "Binary")}
    assert len(send_both_ways(sqs, url, MessageBody="ü" * 500, MessageAttributes=attributes)) == 2
    message = {"MessageBody": "ü" * 500 + "a", "MessageAttributes": attributes}
    with pytest.raises(ClientError, match="are invalid. Reason: Message must be shorter than 1024 bytes"):
        sqs.send_message(QueueUrl=url, **message)
    (failed,) = sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": "a", **message}])["Failed"]
    assert failed["Message"].endswith("cannot be validated. Reason: Message must be shorter than 1024 bytes.")


def test_batch_takes_one_mebibyte_in_all(sqs, queue):
    url, halves = queue(), [{"Id": it, "MessageBody": it * 512 * KIB} for it in "ab"]
    with pytest.raises(sqs.exceptions.BatchRequestTooLong, match="You have sent 1048577 bytes"):
        sqs.send_message_batch(QueueUrl=url, Entries=[*halves, {"Id": "c", "MessageBody": "c"}])
    sqs.send_message_batch(QueueUrl=url, Entries=halves)
    assert counts(sqs, url) == (2, 0, 0)


def test_largest_message_also_fits_as_a_dead_letter(sqs, queue, name):
    dead, body = queue(), "a" * 1023 * KIB
    url = queue(name.ljust(80, "x"), VisibilityTimeout=0, RedrivePolicy=redrive_policy(dead, 1))
    with pytest.raises(ClientError, match="InvalidParameterValue.*1,023 KiB"):
        sqs.send_message(QueueUrl=url, MessageBody="a" * 1024 * KIB)
    sqs.send_message(QueueUrl=url, MessageBody=body)
    assert receive(sqs, url)[0]["Body"] == body
    assert "Messages" not in sqs.receive_message(QueueUrl=url)
    assert receive(sqs, dead)[0]["Body"] == body


def test_short_poll_finds_a_message_that_was_just_sent(sqs, other, queue):
    url = queue()
    for body in map(str, range(10)):
        sqs.send_message(QueueUrl=url, MessageBody=body)
        assert [it["Body"] for it in other.receive_message(QueueUrl=url)["Messages"]] == [body]


def test_first_receive_of_a_queue_is_full(sqs, queue):
    def is_full():
        url = queue()
        for body in map(str, range(10)):
            sqs.send_message(QueueUrl=url, MessageBody=body)
        return len(sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10)["Messages"]) == 10

    # The gateway waits only 50 ms for its second read, which a busy machine can miss.
    until("the first receive of a new queue is full", is_full)


def test_poll_without_a_wait_time_takes_that_of_the_queue(sqs, queue):
    url, began = queue(ReceiveMessageWaitTimeSeconds=1), time.monotonic()
    assert "Messages" not in sqs.receive_message(QueueUrl=url)
    assert time.monotonic() - began >= 1


def test_delay_of_a_message_overrides_that_of_the_queue(sqs, queue):
    url, began = queue(DelaySeconds=900), time.time()
    sqs.send_message(QueueUrl=url, MessageBody="later")
    sqs.send_message(QueueUrl=url, MessageBody="now", DelaySeconds=0)
    assert receive(sqs, url)[0]["Body"] == "now"
    sqs.send_message(QueueUrl=url, MessageBody="soon", DelaySeconds=1)
    assert receive(sqs, url)[0]["Body"] == "soon"
    assert time.time() - began >= 1
    assert counts(sqs, url) == (0, 2, 1)


def test_concurrent_consumers_get_each_message_once(sqs, other, queue):
    url, bodies = queue(VisibilityTimeout=600), [f"{it:02}" for it in range(60)]
    for start in range(0, len(bodies), 10):
        sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": it, "MessageBody": it} for it in bodies[start:][:10]])

    def drain(client):
        taken = []
        while messages := client.receive_message(QueueUrl=url, MaxNumberOfMessages=3).get("Messages"):
            taken += [it["Body"] for it in messages]
        return taken

    with ThreadPoolExecutor(6) as pool:
        assert sorted(it for taken in pool.map(drain, [sqs, other] * 3) for it in taken) == bodies
    assert counts(sqs, url) == (0, len(bodies), 0)


def test_changes_at_the_same_time_get_their_own_answers(sqs, queue):
    url = queue()
    for _ in range(4):
        sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": str(it), "MessageBody": "a"} for it in range(10)])
    messages = receive(sqs, url, 40, VisibilityTimeout=600)
    deleted = messages[::3]

    def failed_ids(batch):
        entries = [
            {"Id": it["MessageId"], "ReceiptHandle": it["ReceiptHandle"], "VisibilityTimeout": 0} for it in batch
        ]
        return [it["Id"] for it in sqs.change_message_visibility_batch(QueueUrl=url, Entries=entries).get("Failed", [])]

    with ThreadPoolExecutor(10) as pool:
        list(pool.map(lambda it: delete(sqs, url, it), deleted))
        failed = pool.map(failed_ids, [messages[it : it + 4] for it in range(0, 40, 4)])
    assert [it for ids in failed for it in ids] == [it["MessageId"] for it in deleted]
    assert counts(sqs, url) == (40 - len(deleted), 0, 0)


def test_expired_message_is_visible_and_its_handle_still_deletes_it(sqs, other, queue):
    url = queue()
    sqs.send_message(QueueUrl=url, MessageBody="a")
    (message,) = receive(sqs, url, VisibilityTimeout=1)
    until("the message is visible", lambda: counts(sqs, url) == (1, 0, 0))
    for _ in range(2):
        delete(other, url, message)
        assert counts(sqs, url) == (0, 0, 0)
    with pytest.raises(ClientError, match="InvalidParameterValue.*Message does not exist"):
        change(sqs, url, message, 0)
    assert "Messages" not in sqs.receive_message(QueueUrl=url)


def test_any_handle_extends_and_deletes_but_only_the_latest_shortens(sqs, other, queue):
    url = queue(VisibilityTimeout=0)
    sqs.send_message(QueueUrl=url, MessageBody="a")
    (old,), (new,) = receive(sqs, url), receive(sqs, url)
    assert old["MessageId"] == new["MessageId"] and old["ReceiptHandle"] != new["ReceiptHandle"]
    for message in [new, old, old, old, old]:
        change(other, url, message, 600)
        assert counts(sqs, url) == (0, 1, 0)
    change(other, url, old, 0)
    assert counts(sqs, url) == (0, 1, 0)
    change(other, url, new, 0)
    assert receive_count(receive(sqs, url)[0]) == 3
    # The changed timeout has held for one receive only.
    assert receive_count(receive(sqs, url, VisibilityTimeout=600)[0]) == 4
    delete(other, url, old)
    assert counts(sqs, url) == (0, 0, 0)


def test_foreign_or_damaged_handle_fails_alone(sqs, queue):
    urls = [queue(), queue()]
    for url in urls:
        sqs.send_message(QueueUrl=url, MessageBody="a")
    foreign, own = (receive(sqs, it)[0]["ReceiptHandle"] for it in urls)
    handles = {"foreign": foreign, "own": own, "damaged": own[:-1]}
    for it in ["foreign", "damaged"]:
        with pytest.raises(sqs.exceptions.ReceiptHandleIsInvalid):
            sqs.delete_message(QueueUrl=url, ReceiptHandle=handles[it])
        with pytest.raises(sqs.exceptions.ReceiptHandleIsInvalid):
            sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=handles[it], VisibilityTimeout=0)
    for call, fields, after in [
        (sqs.change_message_visibility_batch, {"VisibilityTimeout": 0}, (1, 0, 0)),
        (sqs.delete_message_batch, {}, (0, 0, 0)),
    ]:
        answer = call(QueueUrl=url, Entries=[{"Id": id, "ReceiptHandle": it, **fields} for id, it in handles.items()])
        assert (answer["Successful"], [it["Id"] for it in answer["Failed"]]) == (
            [{"Id": "own"}],
            ["foreign", "damaged"],
        )
        assert [counts(sqs, it) for it in urls] == [(0, 1, 0), after]


def test_message_becomes_a_dead_letter_at_the_receive_after_its_last_one(cluster, sqs, queue):
    dead, gateway = queue(), Gateway(cluster, 2)
    url = queue(VisibilityTimeout=0, RedrivePolicy=redrive_policy(dead, 3))
    sqs.send_message(
        QueueUrl=url,
        MessageBody="a",
        MessageAttributes={"size": attribute("1", "Number.int")},
        MessageSystemAttributes={"AWSTraceHeader": attribute(TRACE)},
    )
    (first,) = receive(gateway.client(), url)
    gateway.restart()
    assert [receive_count(it) for it in [first, *receive(gateway.client(), url), *receive(sqs, url)]] == [1, 2, 3]
    assert (counts(sqs, url), counts(sqs, dead)) == ((1, 0, 0), (0, 0, 0))
    assert "Messages" not in sqs.receive_message(QueueUrl=url)
    until("the message has moved", lambda: (counts(sqs, url), counts(sqs, dead)) == ((0, 0, 0), (1, 0, 0)))
    (letter,) = receive(sqs, dead)
    for field in ["MessageId", "Body", "MessageAttributes", "MD5OfMessageAttributes"]:
        assert letter[field] == first[field]
    for field in ["AWSTraceHeader", "SentTimestamp"]:
        assert letter["Attributes"][field] == first["Attributes"][field]
    assert receive_count(letter) == 4
    assert letter["Attributes"]["DeadLetterQueueSourceArn"] == f"arn:aws:sqs:us-east-1:000000000000:{name_of(url)}"


def test_each_queue_in_a_chain_of_dead_letter_queues_allows_its_own_receives(sqs, queue):
    urls = [queue(VisibilityTimeout=0)]
    for _ in range(2):
        urls.insert(0, queue(VisibilityTimeout=0, RedrivePolicy=redrive_policy(urls[0], 2)))
    sent, messages = sqs.send_message(QueueUrl=urls[0], MessageBody="a"), []
    for url in urls[:2]:
        messages += receive(sqs, url) + receive(sqs, url)
        assert "Messages" not in sqs.receive_message(QueueUrl=url)
    messages += receive(sqs, urls[2])
    assert {it["MessageId"] for it in messages} == {sent["MessageId"]}
    assert [receive_count(it) for it in messages] == [1, 2, 3, 4, 5]
