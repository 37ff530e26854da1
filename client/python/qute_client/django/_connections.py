"""Django looks after a thread's connections when a request begins and ends. This does the same for a job."""

import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from types import TracebackType

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.core.cache import close_caches
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from .. import Record

_thread = threading.local()


class around_job:
    """The hook for `around=`, with plain and `async def` handlers. It replaces broken and old database connections."""

    def __init__(self, job: Record) -> None:
        pass

    def __enter__(self) -> None:
        self._blocking = _in_thread()
        self._blocking.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._blocking.__exit__(kind, error, traceback)

    async def __aenter__(self) -> None:
        self._awaited = _in_task()
        await self._awaited.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._awaited.__aexit__(kind, error, traceback)


@contextmanager
def _in_thread() -> Iterator[None]:
    borrowed = _borrowed()
    _clean_up(borrowed)
    try:
        yield
    finally:
        uncommitted = _clean_up(borrowed)
        close_caches()
        if threading.current_thread() is not threading.main_thread():
            _CloseWithThread.update()
    _refuse(uncommitted)


@asynccontextmanager
async def _in_task() -> AsyncIterator[None]:
    # As under ASGI, the ORM gets a thread for this job alone. Otherwise all jobs would share one connection.
    async with ThreadSensitiveContext():
        borrowed = await sync_to_async(_borrowed)()
        try:
            yield
        finally:
            uncommitted = await sync_to_async(_clean_up)(borrowed, closes_all=True)
            await sync_to_async(close_caches)()
    _refuse(uncommitted)


def _borrowed() -> list[BaseDatabaseWrapper]:
    """A transaction that is open before the job belongs to the caller, such as a `TestCase`."""
    return [it for it in connections.all(initialized_only=True) if it.in_atomic_block]


def _refuse(uncommitted: list[str]) -> None:
    if uncommitted:
        raise TransactionManagementError(f"the job has left a transaction open in the database {uncommitted[0]!r}")


def _clean_up(borrowed: list[BaseDatabaseWrapper], *, closes_all: bool = False) -> list[str]:
    """Return the aliases of the databases in which this has rolled a transaction back."""
    uncommitted = []
    for connection in connections.all(initialized_only=True):
        if connection in borrowed:
            continue
        if connection.in_atomic_block:
            # Such a connection refuses to connect again, and would fail all later jobs of the thread.
            uncommitted.append(connection.alias)
            del connections[connection.alias]
        connection.queries_log.clear()
        if closes_all or connection.in_atomic_block:
            connection.close()
        else:
            connection.close_if_unusable_or_obsolete()
    return uncommitted


class _CloseWithThread:
    """Closes persistent connections when their thread ends. While they are open, a test database cannot be dropped."""

    def __init__(self) -> None:
        self._owner = threading.get_ident()
        self.connections: list[BaseDatabaseWrapper] = []

    @classmethod
    def update(cls) -> None:
        if not hasattr(_thread, "closer"):
            _thread.closer = cls()
        _thread.closer.connections = connections.all(initialized_only=True)

    def __del__(self) -> None:
        # A forked child drops the variables of the parent's other threads, whose connections are still in use.
        if threading.get_ident() == self._owner:
            for connection in self.connections:
                connection.close()
