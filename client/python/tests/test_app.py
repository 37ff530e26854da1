"""Tasks by decorator."""

import asyncio
import datetime
import decimal
import math
import re
import runpy
import shlex
import subprocess
import sys
import uuid
from functools import partial, wraps
from pathlib import Path

import pytest

from cluster import DEADLINE_S, ROOT, until
from qute_client import App, Client, JobFailed, NotWritten, current_job

MANUAL = (ROOT / "docs/PYTHON-JOBS.md").read_text().split("\n## Tasks\n")[1].split("\n## ")[0]
TYPES = """
from qute_client import App, JobHandle, aio

app = App("shop")

@app.task
def add(a: int, b: int = 1) -> int:
    return a + b

@app.task(attempts_max=3)
async def greet(name: str) -> str:
    return name

async def use() -> None:
    here: int = add(1)
    job: JobHandle[int] = add.using(delay=1).enqueue(1, b=2)
    text: str = greet.enqueue("a").result()
    later: aio.JobHandle[str] = await greet.aenqueue(name="a")
    text = (add.s(1) | add.s() | greet.si("a")).enqueue().result()
    here = (add.s(1) | greet.s()).enqueue().result()  # wrong
    add.si("1")  # wrong
    add.enqueue("1")  # wrong
    add.using(priority=1).enqueue(1, c=2)  # wrong
    add.using(dealy=1)  # wrong
    await greet.aenqueue()  # wrong
    text = add.enqueue(1).result()  # wrong
    here = await (await greet.aenqueue("a")).result()  # wrong
"""


@pytest.fixture
def app(client, name):
    return App(name, client=client)


def work(app, count, **policy):
    """Runs the application until so many jobs have ended, and returns them."""
    consumer, heard = app.consumer(), []

    def hook(job):
        heard.append(job)
        if len(heard) == count:
            consumer.stop()

    consumer.run(app, on_outcome=hook, keep_going=True, **policy)
    return heard


def test_arguments_and_results_arrive_whatever_their_names(app):
    loops = set()

    @app.task
    def echo(self, *rest, timeout, priority, unique, delay, task=None):
        return [self, rest, timeout, priority, unique, delay, task]

    @app.task(name="loop")
    async def note_loop():
        loops.add(asyncio.get_running_loop())
        return current_job().id

    app.create_topics()
    job = echo.enqueue(2**70, (1, "é"), timeout=1.5, priority={"a": None}, unique=True, delay=[], task="t")
    named = echo.enqueue(self=1, timeout=2, priority=3, unique=4, delay=5)
    awaited = [note_loop.enqueue(), asyncio.run(note_loop.aenqueue())]
    work(app, 4)
    assert job.result(DEADLINE_S) == [2**70, [[1, "é"]], 1.5, {"a": None}, True, [], "t"]
    assert named.result(DEADLINE_S) == [1, [], 2, 3, 4, 5, None]
    assert awaited[0].result(DEADLINE_S) == awaited[0].id
    assert asyncio.run(awaited[1].result(DEADLINE_S)) == awaited[1].id
    assert len(loops) == 1
    assert echo(0, timeout=1, priority=2, unique=3, delay=4)[0] == 0


def test_enqueue_before_any_worker_says_how_to_get_the_topics(app):
    task = app.task(name="nothing")(lambda: None)
    for enqueue in task.enqueue, lambda: asyncio.run(task.aenqueue()):
        with pytest.raises(NotWritten, match=r"does not exist.*create_topics\(\)"):
            enqueue()


def test_task_has_its_own_policy_and_a_bad_job_stops_no_other(app, client):
    runs = []

    def fail(label):
        runs.append(label)
        raise OSError

    once = app.task(name="once", attempts_max=1)(fail)
    thrice = app.task(name="thrice", attempts_max=3, backoff=(0, 0))(fail)
    usual = app.task(name="usual")(fail)

    @app.task(attempt_timeout=0.1, attempts_max=1)
    async def endless():
        await asyncio.Future()

    @app.task
    def today():
        runs.append("today")
        return datetime.date.min

    app.create_topics()
    jobs = {"OSError": [it.enqueue(it.name) for it in (once, thrice, usual)][-1]}
    jobs["longer than 100ms"], jobs["result cannot be stored"] = endless.enqueue(), today.enqueue()
    jobs["has no task 'gone'"] = client.submit(app.name, json={"task": "gone"})
    jobs["not a JSON object"] = client.submit(app.name, json=[1])
    work(app, 7, attempts_max=2)
    assert sorted(runs) == ["once", *["thrice"] * 3, "today", *["usual"] * 2]
    for cause, job in jobs.items():
        with pytest.raises(JobFailed, match=cause):
            job.result(DEADLINE_S)


@pytest.mark.parametrize("failing, calls", [("application", [2, 1]), ("run", [1, 2])])
def test_of_two_hooks_the_one_that_has_failed_is_called_again(app, failing, calls):
    heard = []

    def hear(hook, job):
        heard.append(hook)
        consumer.stop()
        if hook == failing and heard.count(hook) == 1:
            raise OSError

    app.on_outcome(partial(hear, "application"))
    task = app.task(name="idle")(lambda: None)
    app.create_topics()
    task.enqueue()
    consumer = app.consumer()
    assert consumer.run(app, on_outcome=partial(hear, "run")).handled == 1
    assert [heard.count(it) for it in ("application", "run")] == calls


def test_wrapper_keeps_the_results_of_an_application_or_is_named(app, caplog):
    task = app.task(name="stop")(lambda: consumer.stop() or 7)
    app.create_topics()
    job, consumer = task.enqueue(), app.consumer()
    consumer.run(partial(app))
    assert job.result(DEADLINE_S) == 7 and "functools.wraps" not in caplog.text
    job, consumer = task.enqueue(), app.consumer()
    consumer.run(lambda it: app(it))
    assert caplog.text.count("functools.wraps") == 1


def test_options_delay_rank_and_deduplicate_jobs(app, client):
    @app.task(unique_for=600)
    def index(shop, filters=None):
        pass

    @app.task(priority=-1)
    def mail(number):
        pass

    app.create_topics()
    first = index.enqueue(1)
    assert [it.id for it in (index.enqueue(shop=1), index.enqueue(1, None))] == [first.id] * 2
    assert index.enqueue(2, {"a": 1, "b": 2}).id == index.enqueue(2, {"b": 2, "a": 1}).id != first.id
    by_key = index.using(unique="key")
    assert by_key.enqueue(3).id == by_key.enqueue(4).id
    low = mail.using(unique="key", unique_for=600).enqueue(1)
    urgent, later = mail.using(priority=1).enqueue(2), mail.using(delay=3600).enqueue(3)
    client.send(*mail.using(priority=0).record(4))
    topics = {it.id: it.record.topic for it in work(app, 6)}
    assert [topics[it.id] for it in (urgent, first, low)] == [f"{app.name}.high", app.name, f"{app.name}.low"]
    assert app._layout().consumer_settings()["ranks"] == {f"{app.name}.high": 1, f"{app.name}.low": -1}
    assert later.status().state in ("scheduled", "ready") and later.id not in topics
    with pytest.raises(ValueError, match="keeps the task's priority"):
        index.using(priority=1).enqueue(1)
    with pytest.raises(ValueError, match="cannot have unique_for"):
        index.record(1)


def test_jobs_differ_by_their_arguments_although_a_decorator_supplies_the_first(app):
    def with_database(function):
        return wraps(function)(lambda *args, **kwargs: function("database", *args, **kwargs))

    @app.task(unique_for=600)
    @with_database
    def sync(database, shop, full=False, notify=True):
        pass

    app.create_topics()
    first = sync.enqueue(1, True)
    assert sync.enqueue(1, True, notify=True).id == first.id != sync.enqueue(1, True, False).id


def test_periodic_task_runs_with_its_arguments_and_policy_in_the_cluster_in_memory(qute_cluster):
    app, runs, heard = App("shop"), [], []

    @app.task(attempts_max=1, topic="sweeps", running_max=1)
    def sweep(age):
        runs.append(age)
        raise OSError

    app.on_outcome(heard.append)
    app.create_topics()
    sweep.enqueue(1)
    qute_cluster.create_topic("dead")
    qute_cluster.drain(app.consumer(), app, dead_letters="dead")
    assert runs == [1] and heard[0].state == "given_up"
    app.periodic(sweep, [7], every=1)
    assert work(app, 1)[0].record.header("qute-periodic") == b"sweep" and runs[1] == 7
    with pytest.raises(ValueError, match="two periodic jobs named 'sweep'"):
        app.periodic(sweep, [8], every=1)


@pytest.mark.parametrize(
    "value", [{1: 2}, {1}, b"a", uuid.UUID(int=1), datetime.date.min, decimal.Decimal(1), [{"a": math.nan}]], ids=repr
)
def test_argument_that_would_arrive_as_another_is_refused_by_name(value):
    task = App("shop").task(name="resize")(lambda file: None)
    with pytest.raises((TypeError, ValueError), match="the argument 'file' of resize"):
        task.enqueue(value)


def test_wrong_declaration_or_call_is_named():
    app = App("shop")

    def make():
        def resize(file):
            pass

        return resize

    def generate():
        yield

    resize = app.task(topic="pictures", running_max=2)(make())
    mistakes = {
        r"'resize': .*test_app.py:\d+ and .* both have this name": lambda: app.task(make()),
        "'<lambda>': it needs a name": lambda: app.task(lambda: None),
        "'generate': it is a generator": lambda: app.task(generate),
        "'join': no worker would import its module 'shlex'": lambda: app.task(shlex.join),
        "'a': priority must be between -1 and 1": lambda: app.task(name="a", priority=9)(make()),
        "'a': attempts_max must be between": lambda: app.task(name="a", attempts_max=0)(make()),
        "'a': running_max limits a topic": lambda: app.task(name="a", running_max=1)(make()),
        "'a': another task gives the topic 'pictures'": lambda: app.task(name="a", topic="pictures")(make()),
        "resize: missing a required argument: 'file'": resize.enqueue,
        "has a topic of its own": lambda: resize.using(priority=1),
        "has no tasks": App("empty").consumer,
        "client must be a qute_client.Client": lambda: App("shop", client="127.0.0.1:1"),
    }
    for text, mistake in mistakes.items():
        with pytest.raises((TypeError, ValueError), match=text):
            mistake()


def test_module_may_also_be_the_main_program(tmp_path, monkeypatch):
    (tmp_path / "twice_app.py").write_text("import qute_client\napp = qute_client.App('a', modules=['twice_mail'])")
    (tmp_path / "twice_mail.py").write_text("from twice_app import app\n@app.task\ndef mail(): pass")
    monkeypatch.syspath_prepend(tmp_path)
    names = runpy.run_path(tmp_path / "twice_mail.py", run_name="__main__")
    names["app"].consumer()
    assert names["mail"].record() == sys.modules.pop("twice_mail").mail.record()


def test_type_checker_sees_arguments_and_results(tmp_path):
    (tmp_path / "typed.py").write_text(TYPES)
    command = [sys.executable, "-m", "mypy", "--strict", "typed.py"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    wrong = {number for number, line in enumerate(TYPES.splitlines(), 1) if line.endswith("# wrong")}
    assert set(map(int, re.findall(r"^typed.py:(\d+): error", output, re.MULTILINE))) == wrong, output


def start(cluster, words):
    env = ["env", f"QUTE_BOOTSTRAP={cluster.bootstrap}", f"PATH={Path(sys.executable).parent}"]
    return cluster.start("program", [*env, *words])


@pytest.mark.parametrize("flags", [[], pytest.param(["--threads=2"], marks=pytest.mark.release)], ids=str)
def test_application_of_the_manual_works(own_cluster, flags):
    celery, application, command, sender = re.findall(r"```\w+\n(.*?)```", MANUAL, re.DOTALL)
    compile(celery, "celery", "exec")
    (own_cluster.directory / "shop.py").write_text(application)
    worker = start(own_cluster, [*shlex.split(command), *flags])
    until("it is ready", lambda: worker.assert_running() or "is ready" in worker.log())
    assert start(own_cluster, ["python", "-c", sender]).finish() == ["30"]
    until("both mails are sent", lambda: worker.assert_running() or len(worker.lines()) == 2)
    assert sorted(worker.lines()) == ["mail: 30 pages", "mail: disk full"]
    with Client(own_cluster.bootstrap) as client:
        job = client.submit("shop", json={"task": "notify"})
        assert "TypeError" in job.wait(DEADLINE_S).cause
        until("the schedule is declared", lambda: [it.name for it in client.queue_status("shop").periodic] == ["index"])
    assert worker.stop()[-1].startswith(f"alert: {job.id}")


@pytest.mark.parametrize(
    "declaration, flags, text",
    [
        ("App('a', modules=['mails'])", "", "cannot find the module mails of wrong:app"),
        ("App('a').task(name='b')(lambda: None)", "--topic=b", "wrong:app is one task"),
        pytest.param("App('a')", "--topic=b", "has no topic 'b', only a.high, a, a.low", marks=pytest.mark.release),
        pytest.param("App('a')", "--queue=b", "has the queue a", marks=pytest.mark.release),
        pytest.param("App('a')", "--dead-letters=a.low", "names a topic that is read", marks=pytest.mark.release),
    ],
)
def test_wrong_application_ends_the_worker(cluster, declaration, flags, text):
    program = f"from qute_client import App\napp = {declaration}"
    program += "" if ".task" in declaration else "\n@app.task\ndef mail(): pass"
    (cluster.directory / "wrong.py").write_text(program)
    worker = start(cluster, ["qute-worker", "wrong:app", "--processes=1", *flags.split()])
    assert worker.wait() == 2 and text in worker.log()
