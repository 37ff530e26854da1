"""Calls the handler of a blocking run in threads. They are daemons, so one that never returns cannot hold up the exit."""

import threading
from collections.abc import Callable
from contextlib import suppress

from ._arguments import SECONDS_MAX
from ._context import inherit
from ._handlers import Around, Outcomes, wrap
from ._native import Job, Record, Run, Waker
from ._results import RunReport
from ._settings import Path
from ._wait import finish
from ._watchdog import Finding, Watchdog, stack_of


def run_in_threads(
    run: Run,
    handler: Callable[[Record], object],
    around: Around | None,
    handle_signals: bool,
    liveness_file: Path | None,
) -> RunReport:
    context, around = inherit(around, is_async=False)
    outcomes, handler = Outcomes(run), wrap(handler, around)
    running: dict[int, tuple[Record, int]] = {}

    def attempt(job: Job) -> None:
        if not outcomes.begin(job):
            return
        running[job.id] = job.record, threading.get_ident()
        try:
            result = handler(job.record)
        except BaseException as error:  # noqa: BLE001
            outcomes.raised(job, error)
        else:
            outcomes.returned(job, result)
        finally:
            del running[job.id]

    def examine(job: int) -> Finding | None:
        if (found := running.get(job)) is None:
            return None
        record, thread = found
        return Finding(record, "hanging", stack_of(thread))

    def work() -> None:
        waker = Waker()
        with suppress(EOFError):
            while True:
                while job := run.poll_job(waker):
                    context.copy().run(attempt, job)
                waker.park(SECONDS_MAX)

    threads = [threading.Thread(target=work, name=f"qute-handler-{it}", daemon=True) for it in range(run.concurrency)]
    with outcomes.running(handle_signals), Watchdog(run, liveness_file, examine).watching(may_exit=handle_signals):
        for thread in threads:
            thread.start()
        report = finish(run.start())
    # After a run without an error, all of them are idle.
    for thread in threads:
        thread.join()
    return RunReport(**report)
