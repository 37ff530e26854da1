"""Atomic tasks, chains, and `qute-worker --atomic`."""

import asyncio
import itertools
import operator
import re
import runpy
import shutil
import threading
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from functools import reduce
from pathlib import Path

import pytest
from test_app import work
from test_transactions import committed
from test_worker import PROGRAM, Worker

from apis import Awaited, stored
from cluster import DEADLINE_S, IS_FULL, ROOT, until
from qute_client import App, Client, GiveUp, JobFailed, Timeout, current_job

MANUAL = (ROOT / "docs/PYTHON-JOBS.md").read_text().split("\n## Atomic tasks and chains\n")[1].split("\n## ")[0]
TASKS = Path(__file__).with_name("chain_tasks.py")
modes = pytest.mark.parametrize("mode", ["--processes=2", "--threads=4"])


@pytest.fixture
def app(client, name):
    return App(name, client=client)


@pytest.fixture
def add(app):
    task = app.task(name="add", atomic=True)(lambda a, b: a + b)
    app.create_topics()
    return task


@pytest.fixture
def found(qute):
    """Makes a handle again from its text, with each API in turn."""

    def found(job):
        handle = qute.job(job.queue, str(job))
        return Awaited(qute._loop, handle) if isinstance(qute, Awaited) else handle

    return found


def jobs_of(app, task):
    return [it.json()["args"] for it in stored(app.client, app.name) if it.json()["task"] == task]


def test_only_the_successful_attempt_of_an_atomic_task_has_successors(app, add):
    @app.task(atomic=True, backoff=(0, 0))
    async def order():
        attempt = current_job().record.attempt
        handles = [add.enqueue(attempt, 10), await (add.s(attempt, 20) | add.s(100)).aenqueue()]
        if attempt == 1:
            raise OSError
        return [str(it) for it in handles]

    job = order.enqueue()
    work(app, 4)
    assert [app.client.job(app.name, it).result(DEADLINE_S) for it in job.result(DEADLINE_S)] == [12, 122]
    assert sorted(jobs_of(app, "add")) == [[2, 10], [2, 20], [22, 100]]


def test_a_plain_task_beside_an_atomic_one_enqueues_at_once(app, add):
    @app.task(attempts_max=1)
    def order():
        add.enqueue(1, 2)
        return current_job().transaction

    job = order.enqueue()
    work(app, 2)
    assert "only a task with atomic=True" in job.wait(DEADLINE_S).cause
    assert jobs_of(app, "add") == [[1, 2]]


def test_an_application_without_atomic_tasks_needs_no_transactions(app):
    last = app.task(name="last")(lambda: 7)
    first = app.task(name="first")(lambda: str(last.enqueue()))
    for topic in app.name, f"{app.name}.outcomes":
        app.client.create_topic(topic, config={"transactions": "off"})
    app.create_topics()
    job = first.s().enqueue()
    work(app, 2)
    assert app.client.job(app.name, job.result(DEADLINE_S)).result(DEADLINE_S) == 7


def test_a_failure_that_a_hook_suppresses_has_no_successors(app, add):
    @app.task(atomic=True)
    def order():
        add.enqueue(1, 2)
        raise KeyError

    job = order.enqueue()
    work(app, 1, around=lambda _: suppress(KeyError))
    assert job.result(DEADLINE_S) is None and jobs_of(app, "add") == []


def test_a_failure_that_a_hook_suppresses_ends_a_chain(app, add):
    job = (add.s(1, "two") | add.s(10)).enqueue()
    work(app, 1, around=lambda _: suppress(TypeError))
    with pytest.raises(JobFailed, match="its chain ends at TypeError"):
        job.result(DEADLINE_S)
    assert jobs_of(app, "add") == [[1, "two"]]


def test_a_handle_passes_a_job_of_its_chain_that_has_no_outcome(app, add, found):
    job = found((add.s(1, 2) | add.using(delay=3600).s(10)).enqueue())
    work(app, 1, outcomes=False)
    until("the second job waits", lambda: job.status().state == "scheduled")
    assert job.cancel() == "cancelled"


def test_a_chain_is_cancelled_although_retention_has_deleted_one_of_its_jobs(app, add, cluster):
    middle = app.task(name="middle", atomic=True, topic=f"{app.name}-middle")(lambda number: number)
    app.create_topics()
    job = (add.s(1, 2) | middle.s() | add.using(delay=3600).s(10)).enqueue()
    work(app, 2, outcomes=False)
    until("the last job waits", lambda: job.status().state == "scheduled")
    (record,) = stored(app.client, f"{app.name}-middle")
    cluster.qute(f"topic trim {record.topic} -p {record.partition} --before 1")
    cluster.qute(f"topic alter {record.topic} --set retention_ms=1")
    with Client(cluster.bootstrap) as later:
        assert later.job(app.name, str(job)).cancel() == "cancelled"


def test_a_chain_passes_results_on_and_its_handle_has_the_last(app, add, found):
    @app.task(topic=f"{app.name}-pairs")
    async def pair(left, *, right):
        return [left, right]

    app.create_topics()
    chain = add.s(1, 2) | add.using(priority=1).s(10) | pair.s(right="r")
    job, other = chain.enqueue(), asyncio.run((add.s(1, 2) | add.si("a", "b") | add.s("c")).aenqueue())
    again = found(job)
    assert again.status().state == "ready"
    with pytest.raises(Timeout):
        again.result(0.01)
    heard = {it.id: it.record.topic for it in work(app, 6)}
    assert again.result(DEADLINE_S) == [13, "r"] and asyncio.run(other.result(DEADLINE_S)) == "abc"
    assert (again.status().outcome.value, again.cancel()) == (b'[13,"r"]', "finished")
    assert heard[job.id] == f"{app.name}-pairs" and f"{app.name}.high" in heard.values()


def test_a_job_that_is_given_up_ends_its_chain_until_it_is_freed(app, add, found):
    is_mended = threading.Event()

    @app.task(atomic=True)
    def check(number):
        if not is_mended.is_set():
            raise GiveUp("not yet")
        return number

    job = found((add.s(1, 2) | check.s() | add.s(10)).enqueue())
    (failed,) = [it.id for it in work(app, 2) if it.state == "given_up"]
    with pytest.raises(JobFailed, match=f"{failed} was given up: .*not yet"):
        job.result(DEADLINE_S)
    assert job.status().state == "parked" and jobs_of(app, "add") == [[1, 2]]
    is_mended.set()
    app.client.run_jobs_now(app.name, "parked")
    work(app, 2)
    assert job.result(DEADLINE_S) == 13


@pytest.mark.parametrize("due", [{"delay": 3600}, {"deliver_at": datetime.now(timezone.utc) + timedelta(days=1)}])
def test_cancelling_a_chain_cancels_the_job_that_waits(app, add, found, due):
    job = found((add.s(1, 2) | add.using(**due).s(10) | add.s(100)).enqueue())
    work(app, 1)
    until("the second job waits", lambda: job.status().state == "scheduled")
    assert job.cancel() == "cancelled"
    assert job.wait(DEADLINE_S).state == job.status().state == "cancelled"
    assert sorted(jobs_of(app, "add")) == [[1, 2], [3, 10]]


def test_a_wrong_chain_is_refused_before_anything_is_stored(app, add):
    plain, foreign = app.task(name="plain")(lambda: None), App("other").task(name="foreign")(lambda _: None)
    unique = add.using(unique_for=60)
    mistakes = {
        "plain has a successor in a chain": lambda: add.s(1, 2) | (plain.si() | add.s(1)),
        "different applications": lambda: add.s(1, 2) | foreign.s(),
        r"must be a call such as task.s\(\), not Task": lambda: add.s(1, 2) | plain,
        "plain: too many positional arguments": (add.s(1, 2) | plain.s()).enqueue,
        "add: missing a required argument: 'b'": (add.s(1) | add.s(1)).enqueue,
        "the argument 'b' of add": (add.s(1, 2) | add.s({1})).enqueue,
        "a unique job of add": (unique.s(1, 2) | add.s(1)).enqueue,
        "only the first job": (add.s(1, 2) | add.using(transaction=object()).s(1)).enqueue,
        "needs a time zone": (add.s(1, 2) | add.using(deliver_at=datetime.max).s(1)).enqueue,
        "atomic must be a bool": lambda: app.task(name="a", atomic=1)(lambda: None),
    }
    for text, mistake in mistakes.items():
        with pytest.raises((TypeError, ValueError), match=text):
            mistake()
    assert stored(app.client, app.name) == []


def test_a_job_whose_successor_cannot_be_stored_fails_alone(app, add, nowhere):
    runs = []
    app.task(name="plain")(lambda: runs.append("plain"))
    app.task(name="atomic", atomic=True)(lambda: runs.append("atomic"))
    remote = App("other", client=Client(nowhere)).task(name="remote")(lambda: None)
    jobs = {
        "a unique job": app.task(name="a", atomic=True)(lambda: add.using(unique_for=60).enqueue(1, 2)).enqueue(),
        "another bootstrap": app.task(name="b", atomic=True)(lambda: remote.enqueue()).enqueue(),
    }
    link = {"task": "add", "args": [1], "kwargs": {}, "topic": app.name, "id": jobs["a unique job"].id}
    link["takes_result"] = True
    for cause, task, then in [
        ("a link must be a mapping", "atomic", 1),
        ("args must be a list", "atomic", link | {"args": 1}),
        ("delay must be 0 or more", "atomic", link | {"delay": -1}),
        ("out of range", "atomic", link | {"id": "f" * 32}),
        ("has no topic 'secrets'", "atomic", link | {"topic": "secrets"}),
        ("plain is not atomic", "plain", link),
    ]:
        jobs[cause] = app.client.submit(app.name, json={"task": task, "then": [then]})
    work(app, len(jobs), attempts_max=1)
    for cause, job in jobs.items():
        assert cause in job.wait(DEADLINE_S).cause
    assert runs == jobs_of(app, "add") == []


def test_a_wrapper_that_hides_the_application_ends_the_run_instead_of_losing_successors(app, add):
    job = (add.s(1, 2) | add.s(10)).enqueue()
    with pytest.raises(TypeError, match="add is atomic"):
        app.consumer().run(lambda it: app(it))
    work(app, 2)
    assert job.result(DEADLINE_S) == 13


def test_the_manual_works_in_the_cluster_in_memory(qute_cluster, capsys):
    application, sender = re.findall(r"```python\n(.*?)```", MANUAL, re.DOTALL)
    names = {"__name__": "shop"}
    exec(application, names)  # noqa: S102
    app = names["app"]
    app.create_topics()
    qute_cluster.create_topic("invoices")
    enqueue, wait = sender.splitlines()[-2:]
    exec(enqueue, names)  # noqa: S102
    assert qute_cluster.drain(app.consumer(), app).handled == 4
    exec(wait, names)  # noqa: S102
    assert capsys.readouterr().out.splitlines() == ["mail: order 7 costs 30", "order 7 is shipped"]
    assert [it.json() for it in qute_cluster.records("invoices")] == [{"order": 7, "total": 30}]


@pytest.fixture
def tasks(cluster, name, monkeypatch):
    """The names of chain_tasks.py, whose topics exist."""
    monkeypatch.setenv("TEST_QUEUE", name)
    monkeypatch.setenv("QUTE_BOOTSTRAP", cluster.bootstrap)
    names = runpy.run_path(TASKS)
    with names["app"].client as client:
        names["app"].create_topics()
        client.create_topic(names["EVENTS"], partitions=1)
        yield names


@pytest.fixture
def start(cluster, name, tmp_path):
    shutil.copy(TASKS, tmp_path / "shop.py")
    workers = []

    def start(handler, flags):
        variables = [f"TEST_QUEUE={name}", f"QUTE_BOOTSTRAP={cluster.bootstrap}"]
        command = ["env", *variables, PROGRAM, f"shop:{handler}", *flags.split()]
        workers.append(Worker(tmp_path / f"worker{len(workers)}", command))
        return workers[-1]

    yield start
    for worker in workers:
        worker.kill()
        print(worker.log())


@modes
def test_a_process_that_dies_in_a_task_leaves_no_successor(tasks, start, client, mode):
    job = (tasks["die_once"].s() | tasks["increase"].s("next")).enqueue()
    start("app", f"{mode} --session-timeout=2")
    assert job.result(DEADLINE_S) == 1
    assert committed(client, tasks["EVENTS"], 2) == ["alive", "next:0"]
    assert stored(client, tasks["EVENTS"])[0].header("attempt") == b"2"


@modes
def test_each_job_has_its_successors_once_while_workers_are_killed(tasks, start, client, name, mode):
    depth, length, between_kills = (6, 12, 20) if IS_FULL else (5, 8, 10)
    labels, events = "uvwxyz", tasks["EVENTS"]
    expected = ["r" + "".join(it) for size in range(depth + 1) for it in itertools.product("ab", repeat=size)]
    expected += [f"{label}:{number}" for label in labels for number in range(length)]
    tasks["split"].enqueue("r", depth)
    increase = tasks["increase"]
    chains = [reduce(operator.or_, [increase.s(it)] * (length - 1), increase.s(0, it)).enqueue() for it in labels]
    flags = f"{mode} --session-timeout=2 --crashes-max=100"
    # An uncommitted reader sees a transaction while it is open, so a kill often hits a commit.
    with client.consumer(events, read_uncommitted=True) as reader:
        for _ in range(4):
            worker = start("app", flags)
            for _ in range(between_kills):
                assert reader.poll(DEADLINE_S)
            worker.kill()
        start("app", flags)
        # The chains end last, so the deadline is for each job and not for all of them.
        for _ in range(len(expected) - 4 * between_kills):
            assert reader.poll(DEADLINE_S)
    assert [it.result(DEADLINE_S) for it in chains] == [length] * len(labels)
    assert sorted(committed(client, events, len(expected))) == sorted(expected)
    assert len(committed(client, name, len(expected))) == len(expected)


@modes
@pytest.mark.parametrize("handler", ["forward", "forward_async"])
def test_the_worker_program_gives_a_plain_handler_a_transaction(tasks, start, client, name, handler, mode):
    client.send(name, "order")
    start(handler, f"{mode} --topic={name} --atomic")
    assert committed(client, tasks["EVENTS"], 1) == ["order"]
    assert stored(client, tasks["EVENTS"])[0].key == b"2"


def test_a_worker_ends_if_a_later_process_brings_the_first_atomic_task(tasks, start, client, tmp_path):
    source = tmp_path / "shop.py"
    source.write_text(TASKS.read_text().replace("(atomic=True)", "") + "\n@app.task\ndef idle(): pass\n")
    worker = start("app", "--processes=1 --jobs-per-process=1")
    worker.logged("is ready")
    shutil.copy(TASKS, source)
    client.submit(tasks["app"].name, json={"task": "idle"}).result(DEADLINE_S)
    job = tasks["increase"].enqueue(0, "late")
    assert worker.wait() == 1 and "first atomic task" in worker.log()
    start("app", "--processes=1")
    assert job.result(DEADLINE_S) == 1
    assert committed(client, tasks["EVENTS"], 1) == ["late:0"]


def test_an_application_takes_no_flag_for_transactions(start):
    worker = start("app", "--processes=1 --atomic")
    assert worker.wait() == 2 and "give its tasks atomic=True" in worker.log()
