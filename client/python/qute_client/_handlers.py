"""What the return or the exception of a handler means for its job and for the run, in a thread as in a task."""

import inspect
import logging
from collections.abc import Awaitable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext
from types import AsyncGeneratorType, CoroutineType, GeneratorType

from . import _signals, _unflushed
from ._arguments import wrong_type
from ._errors import DecodeError, GiveUp, QuteError, RetryAfter
from ._log import emit
from ._native import Job, Run

# A dead letter keeps no more of an error.
REASON_CHARS_MAX = 1024

logger = logging.getLogger("qute_client.handler")


def check_handler(handler: object, *, is_async: bool) -> None:
    """Refuse what is wrong at first sight. Behind a wrapper, only the result of a call shows it."""
    if not callable(handler):
        raise wrong_type("handler", "callable", handler)
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise TypeError("handler must not be a generator function, whose body would never run")
    if inspect.iscoroutinefunction(handler) and not is_async:
        raise TypeError("handler is `async def`: use qute_client.aio.Client")
    try:
        # A decorator may supply further arguments, so its own signature counts.
        signature = inspect.signature(handler, follow_wrapped=False)
    except (TypeError, ValueError):
        return  # Some built-in functions and mocks have none.
    try:
        signature.bind(None)
    except TypeError as error:
        raise TypeError(f"handler must take the record as its one argument: {error}") from None


class Outcomes:
    """Settles the jobs of a run."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._fatal: BaseException | None = None
        self._has_warned = False

    @contextmanager
    def running(self, handle_signals: bool) -> Iterator[None]:
        """End the run with the block, and raise what has stopped it."""
        try:
            with _signals.stopping(self._run) if handle_signals else nullcontext():
                yield
        except QuteError as error:
            if self._fatal is None:
                raise
            raise self._fatal from error
        finally:
            self._run.abort()
        if self._fatal is not None:
            raise self._fatal

    def begin(self, job: Job) -> bool:
        """Begin the attempt, in the handler's context. Return False if the job is withdrawn."""
        _unflushed.of_handler.set(set())
        return job.begin()

    def returned(self, job: Job, result: object) -> None:
        if result is None or not isinstance(result, (Awaitable, Future, GeneratorType, AsyncGeneratorType)):
            if _unflushed.of_handler.get() and not self._has_warned:
                self._has_warned = True
                emit(logger, logging.WARNING, "a handler has used enqueue without flush: a crash would lose its output")
            job.succeed()
            return
        if isinstance(result, CoroutineType):
            result.close()
        self.refuse_handler(job, f"handler has returned {result!r} instead of finishing its work")

    def raised(self, job: Job, error: BaseException) -> None:
        if self._run.is_client_closed():  # That is no fault of the job.
            job.release()
            return
        record = job.record
        level = logging.INFO if isinstance(error, RetryAfter) else logging.WARNING
        place = record.attempt, record.topic, record.partition, record.offset
        emit(logger, level, "attempt %d at %s/%d offset %d has failed", *place, exc_info=error)
        if isinstance(error, SystemExit | KeyboardInterrupt):
            self._stop(error)
        if isinstance(error, RetryAfter):
            job.retry_after(error.pause.total_seconds(), _reason(error))
        elif isinstance(error, GiveUp | DecodeError):
            job.give_up(_reason(error))
        else:
            job.fail(_reason(error))

    def refuse_handler(self, job: Job, problem: str) -> None:
        """Stop the run without counting the attempt: such a handler would turn every job into a dead letter."""
        self._stop(TypeError(problem))
        job.release()

    def _stop(self, error: BaseException) -> None:
        if self._fatal is None:
            self._fatal = error
        self._run.stop()


def _reason(error: BaseException) -> str:
    try:
        text = str(error)[:REASON_CHARS_MAX]
    except Exception:  # noqa: BLE001
        text = "<unprintable>"
    name = type(error).__name__
    return (f"{name}: {text}" if text else name).encode(errors="backslashreplace").decode()
