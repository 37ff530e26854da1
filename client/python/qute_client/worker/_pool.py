"""Passes the jobs of a run to processes, one job to each at a time.

One thread waits for the run and all processes, so a job costs one write and one read, and no hand-over of the GIL.
Retries, time limits and dead letters belong to the run.

    starting --> idle <--> busy
        '---------'---------'--> leaving: it dies, is late, or has done its share --> killed, and replaced

A job is settled only once its handler has returned or its process group is killed, so no retry runs beside it.
"""

import math
import os
import select
import socket
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from time import monotonic

from .._client import Client
from .._log import forwarder
from .._native import Job, LoopSocket, Run
from .._platform import DUMP_SIGNAL
from .._results import RunReport
from .._signals import stopping
from .._verdict import Verdict
from .._watchdog import Watchdog
from ._application import Failed, announce, configure_logging, consumer_of, logger
from ._options import Options, run_settings
from ._process import (
    CHECK_INTERVAL_S,
    EXIT_TIMEOUT_S,
    RESTART_INTERVAL_S,
    STARTS_MAX,
    Process,
    reap_orphans,
)
from ._stop import Stop

# How long a process has to print its stacks. The run waits for a late job for a second at least.
DUMP_TIMEOUT_S = 0.2
LEAVING_INTERVAL_S = 0.01


def run_pool(options: Options) -> None:
    with Client(options.bootstrap) as client:
        consumer = consumer_of(client, options)
        configure_logging(options)
        forwarder.on_wait()
        run = consumer._prepare_run(can_cancel=True, **run_settings(options))
        stop = Stop(run.stop)
        with stopping(stop), closing(Pool(run, options, stop)) as pool:
            pool.work()


class Child(Process):
    def __init__(self, options: Options, starts_left: int) -> None:
        super().__init__(options)
        self.descriptor = self.channel.socket.fileno()
        self.starts_left = starts_left
        # It is killed then.
        self.deadline: float = self.started + options.start_timeout
        self.is_ready = False
        self.is_leaving = False
        # The pool has asked for its end.
        self.is_dismissed = False
        self.failure: Failed | None = None
        self.job: Job | None = None
        self.jobs_begun = 0


class Pool:
    def __init__(self, run: Run, options: Options, stop: Stop) -> None:
        self._run = run
        self._options = options
        self._stop = stop
        self._failure: Failed | None = None
        # By their descriptors.
        self._children: dict[int, Child] = {}
        self._idle: list[Child] = []
        # For each missing process, when it is due and how many starts may be tried.
        self._vacancies: list[tuple[float, int]] = [(0, 1)] * options.processes
        self._check_at = 0.0
        self._wakeups = LoopSocket()
        self._poller = select.poll()
        self._poller.register(self._wakeups, select.POLLIN)

    def work(self) -> None:
        # A worker with a wrong handler must not take any job.
        while len(self._idle) < self._options.processes and not self._stop.is_requested:
            self._wait()
        if not self._stop.is_requested:
            logger.info("the worker has stopped: %s", self._serve())
        self._stop.stop()
        for child in self._children.values():
            self._dismiss(child, EXIT_TIMEOUT_S if child.is_ready else 0)
        while self._children:
            self._wait()
        if self._failure:
            raise self._failure

    def close(self) -> None:
        for child in self._children.values():
            child.close()
        self._run.abort()

    def _serve(self) -> RunReport:
        # This thread touches the liveness file, which so shows that the pool works, too.
        touches: deque[Callable[[], None]] = deque(maxlen=1)
        with Watchdog(self._run, self._options.liveness_file, call_soon=touches.append).watching(may_exit=False):
            announce(self._options)
            call, waker = self._run.start(), self._wakeups.waker(0)
            while (report := call.poll(waker)) is None:
                while (self._idle or self._stop.is_requested) and (job := self._run.poll_job(waker)):
                    if self._stop.is_requested:  # It may have waited for a process that will not come.
                        job.release()
                    elif job.begin():
                        self._assign(self._idle.pop(), job)
                self._wait()
                if touches:
                    touches.pop()()
        return RunReport(**report)

    def _assign(self, child: Child, job: Job) -> None:
        child.job, it = job, job.record
        child.jobs_begun += 1
        with suppress(ConnectionError):  # The next wait reports it.
            child.channel.send(
                (it.topic, it.partition, it.offset, it.key, it.value, it.headers, it.attempt, it.timestamp_ms)
            )
        if child.channel.unsent:
            self._poller.modify(child.descriptor, select.POLLIN | select.POLLOUT)

    def _wait(self) -> None:
        for descriptor, _ in self._poller.poll(max(0, self._check_at - monotonic()) * 1000):
            if child := self._children.get(descriptor):
                self._exchange(child)
            else:
                self._wakeups.take_woken()
        if monotonic() >= self._check_at:
            self._check()

    def _exchange(self, child: Child) -> None:
        try:
            if child.channel.unsent:
                child.channel.flush()
                if not child.channel.unsent:
                    self._poller.modify(child.descriptor, select.POLLIN)
            message = child.channel.receive()
        except (EOFError, ConnectionError) as error:
            if isinstance(error, ConnectionError):  # It has died before it could read the job.
                self._release(child)
            self._leave(child, EXIT_TIMEOUT_S)
            return
        match message:
            case ["done", verdict]:
                self._settle(child, verdict and Verdict(*verdict))
            case ["ready"]:
                child.is_ready, child.deadline = True, math.inf
                self._idle.append(child)
            case ["failed", reason, status] if child.is_ready:
                self._fail(Failed(reason, status))
                self._release(child)
                self._dismiss(child, EXIT_TIMEOUT_S)
            case ["failed", reason, status]:
                child.failure = Failed(reason, status)
                self._leave(child, EXIT_TIMEOUT_S)

    def _settle(self, child: Child, verdict: Verdict | None) -> None:
        job, child.job = child.job, None
        assert job
        if verdict:
            verdict.settle(job)
        else:
            job.succeed()
        if child.jobs_begun == self._options.jobs_per_process:
            self._dismiss(child, EXIT_TIMEOUT_S)
        else:
            self._idle.append(child)

    def _release(self, child: Child) -> None:
        if child.job:
            child.job.release()
            child.job = None

    def _dismiss(self, child: Child, timeout: float) -> None:
        child.is_dismissed = True
        child.channel.socket.shutdown(socket.SHUT_WR)
        self._leave(child, timeout)

    def _leave(self, child: Child, timeout: float) -> None:
        child.deadline = min(child.deadline, monotonic() + timeout)
        self._check_at = min(self._check_at, monotonic() + LEAVING_INTERVAL_S)
        if not child.is_leaving:
            child.is_leaving = True
            self._poller.unregister(child.descriptor)
            with suppress(ValueError):
                self._idle.remove(child)

    def _check(self) -> None:
        """Interrupt the processes that are late, remove those that have ended, and start those that are due."""
        now, late = monotonic(), self._run.take_late()
        for child in list(self._children.values()):
            if ending := child.ending():
                self._remove(child, ending)
            elif now >= child.deadline:
                self._remove(child, "has stopped answering" if child.is_ready else "has exceeded --start-timeout")
            elif child.job and child.job.id in late:
                logger.warning("process %d is killed, because %s is out of time", child.pid, _name(child.job))
                os.kill(child.pid, DUMP_SIGNAL)
                self._dismiss(child, DUMP_TIMEOUT_S)
        reap_orphans([it.pid for it in self._children.values()])
        for vacancy in [it for it in self._vacancies if it[0] <= now and not self._stop.is_requested]:
            self._vacancies.remove(vacancy)
            self._start(vacancy[1])
        is_any_leaving = any(it.is_leaving for it in self._children.values())
        self._check_at = now + (LEAVING_INTERVAL_S if is_any_leaving else CHECK_INTERVAL_S)

    def _start(self, starts_left: int) -> None:
        try:
            child = Child(self._options, starts_left)
        except OSError as error:
            self._retry_start(Failed(f"cannot start a process: {error}"), starts_left - 1)
        else:
            self._children[child.descriptor] = child
            self._poller.register(child.descriptor, select.POLLIN)

    def _remove(self, child: Child, ending: str) -> None:
        if not child.is_leaving:
            self._exchange(child)  # Its last message may be unread.
        self._leave(child, 0)
        del self._children[child.descriptor]
        child.close()
        if not child.is_ready:
            failure = child.failure or Failed(f"the process that imports {self._options.handler} {ending}")
            self._retry_start(failure, child.starts_left - 1)
            return
        if not child.is_dismissed:
            during = f"in {_name(child.job)}" if child.job else "while it was idle"
            logger.warning("process %d %s %s", child.pid, ending, during)
        if child.job:
            child.job.fail(f"the handler's process {ending}")
        is_explained = child.job or child.is_dismissed
        self._vacancies.append((0 if is_explained else child.started + RESTART_INTERVAL_S, STARTS_MAX))

    def _retry_start(self, failure: Failed, starts_left: int) -> None:
        if self._stop.is_requested:
            return
        if starts_left:
            logger.warning("a process is started again: %s", failure)
            self._vacancies.append((monotonic() + RESTART_INTERVAL_S, starts_left))
        else:
            self._fail(failure)

    def _fail(self, failure: Failed) -> None:
        self._failure = self._failure or failure
        self._stop.stop()


def _name(job: Job) -> str:
    it = job.record
    return f"attempt {it.attempt} at {it.topic}/{it.partition} offset {it.offset}"
