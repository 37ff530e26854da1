"""Calls the handler of a blocking run in threads. They are daemons, so one that never returns cannot hold up the exit."""

import contextvars
import threading
from collections.abc import Callable
from contextlib import suppress

from ._arguments import SECONDS_MAX
from ._handlers import Outcomes
from ._native import Job, Record, Run, Waker
from ._results import RunReport
from ._wait import finish


def run_in_threads(run: Run, handler: Callable[[Record], object], handle_signals: bool) -> RunReport:
    outcomes, context = Outcomes(run), contextvars.copy_context()

    def attempt(job: Job) -> None:
        if not outcomes.begin(job):
            return
        try:
            result = handler(job.record)
        except BaseException as error:  # noqa: BLE001
            outcomes.raised(job, error)
        else:
            outcomes.returned(job, result)

    def work() -> None:
        waker = Waker()
        with suppress(EOFError):
            while True:
                while job := run.poll_job(waker):
                    # As in a task, a job sees the caller's context variables, and not those of the job before it.
                    context.copy().run(attempt, job)
                waker.park(SECONDS_MAX)

    threads = [threading.Thread(target=work, name=f"qute-handler-{it}", daemon=True) for it in range(run.concurrency)]
    with outcomes.running(handle_signals):
        for thread in threads:
            thread.start()
        report = finish(run.start())
    # After a run without an error, all of them are idle.
    for thread in threads:
        thread.join()
    return RunReport(**report)
