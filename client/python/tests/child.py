"""Runs the body of a function as the main program of another interpreter."""

import ast
import inspect
import itertools
import os
import signal
import subprocess
import sys
import textwrap
from contextlib import contextmanager, suppress

from cluster import Process, until

NUMBERS = itertools.count()
# A shell starts background jobs with SIGINT ignored.
PROLOGUE = """\
import faulthandler, os, signal, sys
if __name__ == "__main__":
    os.setsid()
    faulthandler.register(signal.SIGUSR1, chain=True)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)
    sys.path[:] = {path!r}
    os.environ["QUTE_BOOTSTRAP"] = {bootstrap!r}
"""
CRASHES = ["panicked", "Fatal Python error", "Exception ignored", "Exception in thread", "never retrieved"]


def source(function):
    return textwrap.dedent(inspect.getsource(function))


def definitions(function):
    """Statements that define the modules, functions and plain values which the function takes from outside."""
    outside = function.__globals__ | inspect.getclosurevars(function).nonlocals
    names = {it.id for it in ast.walk(ast.parse(source(function))) if isinstance(it, ast.Name)}
    for name in sorted(names & outside.keys()):
        value = outside[name]
        if inspect.ismodule(value):
            yield f"import {value.__name__} as {name}"
        elif not callable(value):
            yield f"{name} = {value!r}"
        elif value.__module__ == function.__module__:
            yield from definitions(value)
            yield source(value)
        else:
            yield f"from {value.__module__} import {value.__name__} as {name}"


class Child(Process):
    """The body's variables are globals there, and `Client()` reaches the cluster. No descendant outlives `with`."""

    def __init__(self, cluster, function):
        script = cluster.directory / f"child{next(NUMBERS)}.py"
        prologue = PROLOGUE.format(path=sys.path, bootstrap=cluster.bootstrap)
        body = source(function).partition("\n")[2]
        script.write_text("\n".join([prologue, *definitions(function), 'if __name__ == "__main__":', body]))
        super().__init__(script, [sys.executable, script])

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        with suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(self.child.pid, signal.SIGUSR1)  # Logs the stacks of a program that hangs.
            self.child.wait(1)
        with suppress(ProcessLookupError):
            os.killpg(self.child.pid, signal.SIGKILL)
        self.kill()
        if failure:
            print(self.lines()[-10:], self.log()[-8000:], sep="\n")
        assert not [it for it in CRASHES if it in self.log()], self.log()[-8000:]

    def until_printed(self, line):
        until(f"{line!r} is printed", lambda: line in self.lines() or self.child.poll() is not None)
        assert line in self.lines()


def run(cluster, function, status=0):
    with Child(cluster, function) as child:
        assert child.wait() == status
    return child


@contextmanager
def frozen(cluster):
    broker = cluster.brokers[0].child
    broker.send_signal(signal.SIGSTOP)
    try:
        os.waitpid(broker.pid, os.WUNTRACED)
        yield
    finally:
        broker.send_signal(signal.SIGCONT)


def fill(client, topic, values):
    for value in values:
        client.enqueue(topic, str(value))
    client.flush()


def next_job(client, topic):
    """The text and the attempt of the job that another worker of the queue named after the topic gets first."""
    with client.consumer(topic, queue=topic, slots=1) as consumer:
        job = next(iter(consumer))
        return job.text(), job.attempt


def resources():
    """Counts this process's threads and descriptors."""
    return len(os.listdir("/proc/self/task")) + len(os.listdir("/proc/self/fd"))
