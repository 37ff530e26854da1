"""Calls the handler of an asyncio run, in a task for each job."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

from .._handlers import Outcomes
from .._native import Call, Job, Record, Run, Waker
from .._results import RunReport
from ._wait import wait


class Tasks:
    def __init__(self, run: Run, handler: Callable[[Record], Awaitable[object]]) -> None:
        self._run = run
        self._handler = handler
        self._outcomes = Outcomes(run)
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._is_running = True

    async def run(self, handle_signals: bool) -> RunReport:
        try:
            with self._outcomes.running(handle_signals):
                return RunReport(**await wait(partial(self._poll, self._run.start())))
        except GeneratorExit:
            self._tasks.clear()  # The loop is gone, and nothing can be awaited.
            raise
        finally:
            self._is_running = False
            if cancelled := [task for task in self._tasks.values() if task.cancel()]:
                await asyncio.wait(cancelled, timeout=self._run.grace)

    def _poll(self, call: Call[dict[str, Any]], waker: Waker) -> dict[str, Any] | None:
        with suppress(EOFError):
            while job := self._run.poll_job(waker):
                self._tasks[job.id] = asyncio.create_task(self._attempt(job))
                self._tasks[job.id].add_done_callback(partial(self._on_done, job))
        for late in self._run.take_late():
            if task := self._tasks.get(late):
                task.cancel("the handler has exceeded attempt_timeout or stop_timeout")
        return call.poll(waker)

    async def _attempt(self, job: Job) -> None:
        if not self._outcomes.begin(job):
            return
        try:
            called = self._handler(job.record)
            if inspect.isawaitable(called):
                self._outcomes.returned(job, await called)
            else:
                self._outcomes.refuse_handler(job, "handler must be `async def`, or return an awaitable")
        except asyncio.CancelledError:
            raise
        except BaseException as error:  # noqa: BLE001
            self._outcomes.raised(job, error)

    def _on_done(self, job: Job, task: asyncio.Task[None]) -> None:
        self._tasks.pop(job.id, None)
        try:
            task.result()
        except asyncio.CancelledError as error:
            # A loop that shuts down cancels the run and its handlers together. By now the run has noticed, so that
            # costs no job an attempt.
            if self._is_running:
                self._outcomes.raised(job, error)
        finally:
            job.release()
