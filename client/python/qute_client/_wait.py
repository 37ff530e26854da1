"""How a thread waits for the native module."""

import math
from collections.abc import Callable
from typing import TypeAlias, TypeVar

from ._clock import monotonic
from ._log import forwarder
from ._native import Call, Waker

T = TypeVar("T")
# Returns None while it has no result, and then wakes the waker when that may have changed.
Poll: TypeAlias = Callable[[Waker], T | None]

# Python runs signal handlers only between native calls.
PARK_MAX_S = 0.1


class Expired(Exception):
    """The time of a wait is over. Unlike `TimeoutError`, it cannot come from a signal handler."""


def wait(poll: Poll[T], timeout: float = math.inf) -> T:
    """Return the poll's result, or raise `Expired`."""
    forwarder.on_wait()
    waker, deadline = Waker(), monotonic() + timeout
    while (result := poll(waker)) is None:
        if (left := deadline - monotonic()) <= 0:
            raise Expired
        waker.park(min(left, PARK_MAX_S))
    return result


def finish(call: Call[T], timeout: float = math.inf) -> T:
    """Return the call's result. An interrupt cancels it."""
    try:
        return wait(call.poll, timeout)
    finally:
        call.cancel()
