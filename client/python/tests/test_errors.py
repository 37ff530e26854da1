"""The tree of exceptions, and what crosses to another process."""

import copy
import multiprocessing
import pickle
from concurrent.futures import ProcessPoolExecutor

import pytest

import qute_client
from apis import stored
from qute_client import DecodeError, GiveUp, QuteError, RetryAfter

ERRORS = [it for it in vars(qute_client).values() if isinstance(it, type) and issubclass(it, BaseException)]


def caught(call, *arguments):
    with pytest.raises(QuteError) as raised:
        call(*arguments)
    return raised.value


def test_exceptions_form_one_tree():
    assert len(ERRORS) > 20 and all(issubclass(it, QuteError) for it in ERRORS)
    assert {qute_client.NotWritten, qute_client.MaybeWritten} <= set(qute_client.SendError.__subclasses__())
    assert issubclass(DecodeError, ValueError)


def test_an_undecodable_value_names_its_record(client, topic):
    client.send(topic, b"\xff")
    [record] = stored(client, topic)
    for error in caught(record.text), caught(record.json):
        assert (type(error), error.topic, error.partition, error.offset) == (DecodeError, topic, 0, 0)


def test_exceptions_survive_copies_and_process_pools(client, topic):
    def facts(error):
        names = "code", "retriable", "topic", "partition", "offset", "end", "pause"
        return type(error), str(error), [getattr(error, it, None) for it in names]

    client.send(topic, "{", headers={"qute-deliver-at": "soon"})
    errors = [
        *(it("text") for it in ERRORS if it is not RetryAfter),
        RetryAfter(5, reason="later"),
        GiveUp(reason="never"),
        caught(client.describe_topic, "missing"),
        caught(client.send, topic, bytes(2 << 20)),
        caught(client.append_at, topic, 0, 7, ["x"]),
        caught(stored(client, topic)[0].json),
        caught(next, client.consumer(topic, queue=topic)),
    ]
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        for copies in map(copy.copy, errors), copy.deepcopy(errors), pool.submit(list, errors).result():
            assert list(map(facts, copies)) == list(map(facts, errors))


def test_results_pickle_and_handles_say_what_to_pass(client, topic):
    for result in client.send(topic, "x"), client.describe_topic(topic):
        assert pickle.loads(pickle.dumps(result)) == result
    for handle in client, qute_client.aio.Client(), client.consumer(topic), *stored(client, topic):
        with pytest.raises(TypeError, match="pass"):
            pickle.dumps(handle)
