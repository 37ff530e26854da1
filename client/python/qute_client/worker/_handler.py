"""The application's handler with its hook, and with the two rules that the worker adds to those of `run`.

Whatever a handler raises or returns fails its own job at most. And what it has enqueued is stored before its job is
acknowledged, because the next job may get the process killed.
"""

import inspect
import os
import traceback
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any

from .. import _unflushed
from .._context import inherit
from .._handlers import check_around, check_handler, wrap
from .._native import Record, forks
from .._verdict import leaves
from .._wait import finish
from ..aio import _tasks, _wait
from ._application import Failed, load
from ._options import Options


class Handler:
    def __init__(self, options: Options) -> None:
        self._function = load(options.handler)
        self._fork_guard = ForkGuard()
        around = options.around and load(options.around)
        try:
            check_handler(self._function, is_async=True)
        except TypeError as error:
            raise Failed(f"{options.handler}: {error}", 2) from None
        try:
            check_around(around)
        except TypeError as error:
            raise Failed(f"{options.around}: {error}", 2) from None
        self.is_async = any(map(inspect.iscoroutinefunction, [self._function, type(self._function).__call__]))
        self.context, around = inherit(around, is_async=self.is_async)
        self._wrapped: Callable[[Record], Any]
        self._wrapped = _tasks.wrap(self._await_body, around) if self.is_async else wrap(self._call_body, around)

    def call(self, record: Record) -> None:
        _unflushed.begin_job()
        try:
            self._wrapped(record)
        except BaseException as error:
            _replace_exit(error)
            raise
        for callers in _unflushed.left_by_handler():
            with callers.flushing() as call:
                if call:
                    finish(call)

    async def call_async(self, record: Record) -> None:
        _unflushed.begin_job()
        try:
            await self._wrapped(record)
        except BaseException as error:
            _replace_exit(error)
            raise
        for callers in _unflushed.left_by_handler():
            with callers.flushing() as call:
                if call:
                    await _wait.finish(call)

    def _call_body(self, record: Record) -> None:
        with self._fork_guard:
            _check_finished(self._function(record))

    async def _await_body(self, record: Record) -> None:
        with self._fork_guard:
            _check_finished(await self._function(record))


class ForkGuard:
    """Ends a fork that leaves the handler. It would otherwise settle the job, and take further ones."""

    def __init__(self) -> None:
        self._forks = forks()

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if forks() == self._forks:
            return
        if isinstance(error, SystemExit) and isinstance(error.code, int | None):
            os._exit(error.code or 0)
        if error:
            traceback.print_exception(error)
        os._exit(1 if error else 0)


def _replace_exit(error: BaseException) -> None:
    for leaf in leaves(error):
        if isinstance(leaf, SystemExit | KeyboardInterrupt):
            raise RuntimeError(f"the handler has raised {leaf!r}") from error  # noqa: TRY004


def _check_finished(result: object) -> None:
    if result is not None and isinstance(result, (Awaitable, Future, GeneratorType, AsyncGeneratorType)):
        if isinstance(result, CoroutineType):
            result.close()
        raise TypeError(f"the handler has returned {result!r} instead of finishing its work")
