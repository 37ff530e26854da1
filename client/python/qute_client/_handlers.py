"""What the return or the exception of a handler means for its job and for the run, in a thread as in a task."""

import inspect
import logging
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, nullcontext
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TypeAlias

from . import _signals, _unflushed
from ._arguments import wrong_type
from ._errors import QuteError
from ._log import emit
from ._native import Job, Record, Run
from ._verdict import Verdict, leaves

Around: TypeAlias = Callable[[Record], AbstractContextManager[object]]

logger = logging.getLogger("qute_client.handler")


class Unusable(TypeError):
    """The handler or its hook can work for no job."""


def check_handler(handler: object, *, is_async: bool) -> None:
    """Refuse what is wrong at first sight. Behind a wrapper, only the result of a call shows it."""
    if not callable(handler):
        raise wrong_type("handler", "callable", handler)
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise TypeError("handler must not be a generator function, whose body would never run")
    if inspect.iscoroutinefunction(handler) and not is_async:
        raise TypeError("handler is `async def`: use qute_client.aio.Client")
    _check_signature("handler", handler)


def check_around(around: object) -> None:
    if around is None:
        return
    if not callable(around):
        raise wrong_type("around", "a function that returns a context manager", around)
    if inspect.isgeneratorfunction(around) or inspect.isasyncgenfunction(around) or inspect.iscoroutinefunction(around):
        raise TypeError("around must return a context manager: use contextlib's contextmanager or asynccontextmanager")
    _check_signature("around", around)


def _check_signature(name: str, function: Callable[..., object]) -> None:
    try:
        # A decorator may supply further arguments, so its own signature counts.
        signature = inspect.signature(function, follow_wrapped=False)
    except (TypeError, ValueError):
        return  # Some built-in functions and mocks have none.
    try:
        signature.bind(None)
    except TypeError as error:
        raise TypeError(f"{name} must take the record as its one argument: {error}") from None


def context_manager(hook: object) -> AbstractContextManager[object]:
    """Check what `around` has returned."""
    if not isinstance(hook, AbstractContextManager):
        raise Unusable(f"around must return a context manager, not {type(hook).__name__}")
    return hook


def wrap(handler: Callable[[Record], object], around: Around | None) -> Callable[[Record], object]:
    if around is None:
        return handler

    def wrapped(record: Record) -> object:
        result = None
        with context_manager(around(record)):
            result = handler(record)
        return result

    return wrapped


def log_failure(record: Record, verdict: Verdict, error: BaseException) -> None:
    level = logging.WARNING if verdict.pause is None else logging.INFO
    place = record.attempt, record.topic, record.partition, record.offset
    emit(logger, level, "attempt %d at %s/%d offset %d has failed", *place, exc_info=error)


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
        _unflushed.begin_job()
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
        if isinstance(error, Unusable):
            self.refuse_handler(job, str(error))
            return
        verdict = Verdict.of(error)
        log_failure(job.record, verdict, error)
        for leaf in leaves(error):
            if isinstance(leaf, SystemExit | KeyboardInterrupt):
                self._stop(leaf)
        verdict.settle(job)

    def refuse_handler(self, job: Job, problem: str) -> None:
        """Stop the run without counting the attempt: such a handler would turn every job into a dead letter."""
        self._stop(TypeError(problem))
        job.release()

    def _stop(self, error: BaseException) -> None:
        if self._fatal is None:
            self._fatal = error
        self._run.stop()
