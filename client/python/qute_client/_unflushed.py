"""Who has enqueued since their last flush.

Threads and tasks share one producer, so one's flush can take the failure of another's record. Each caller therefore
remembers how many flushes had failed before its first enqueue, and its own flush raises if more have since.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from weakref import WeakKeyDictionary

from ._errors import Undelivered
from ._host import warn_if_daemonic
from ._native import Call, Client

# The clients to which the running handler has enqueued without a flush.
of_handler: ContextVar[set[Client]] = ContextVar("unflushed")


class Caller:
    since: int | None = None

    def begin(self, client: Client) -> None:
        self.since = client.failed_flushes()
        of_handler.get(set()).add(client)
        warn_if_daemonic()

    @contextmanager
    def flushing(self, client: Client) -> Iterator[Call[tuple[()]] | None]:
        """Begin a flush. One that is interrupted has reported nothing, and does not count."""
        of_handler.get(set()).discard(client)
        try:
            yield client.flush(self.since)
        except Undelivered:
            self.since = None
            raise
        self.since = None


class CurrentThread(Caller, threading.local):
    pass


class Callers:
    def __init__(self) -> None:
        self.thread = CurrentThread()
        self._tasks: WeakKeyDictionary[object, Caller] = WeakKeyDictionary()

    def of_task(self, task: object) -> Caller:
        return self._tasks.get(task) or self._tasks.setdefault(task, Caller())
