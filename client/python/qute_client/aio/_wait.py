"""How an asyncio task waits for the native module.

A future only says when to poll again, and never carries a result. So a cancellation cannot lose one.
"""

import asyncio
import itertools
import math
from collections.abc import Iterable
from typing import TypeVar
from weakref import WeakValueDictionary

from .._clock import monotonic
from .._log import forwarder
from .._native import Call, LoopSocket, start_timer
from .._wait import Expired, Poll

T = TypeVar("T")

# How long calls that never have to wait may keep the loop.
TIME_SLICE_S = 0.002


class Wakeups:
    """The waiting tasks of one loop. The loop keeps it alive as its reader, until it is closed."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop  # Keeps its id unique.
        self.socket = LoopSocket()
        self.tokens = itertools.count()
        self.futures: dict[int, asyncio.Future[None]] = {}
        loop.add_reader(self.socket.fileno(), self._on_readable)

    def wake(self, token: int) -> None:
        if (future := self.futures.get(token)) and not future.done():
            future.set_result(None)

    def _on_readable(self) -> None:
        for token in self.socket.take_woken():
            self.wake(token)


_wakeups: WeakValueDictionary[int, Wakeups] = WeakValueDictionary()


async def wait(poll: Poll[T], timeout: float = math.inf, tasks: Iterable[asyncio.Task[None]] = ()) -> T:
    """Return the poll's result, or raise `Expired`. It also polls whenever one of the tasks has ended."""
    forwarder.on_wait()
    loop = asyncio.get_running_loop()
    if (wakeups := _wakeups.get(id(loop))) is None:
        wakeups = _wakeups[id(loop)] = Wakeups(loop)
    token = next(wakeups.tokens)
    waker = wakeups.socket.waker(token)
    for task in tasks:
        task.add_done_callback(lambda _: wakeups.wake(token))
    # The loop's own timers stand still while a test has stopped the clock.
    timer = start_timer(timeout) if 0 < timeout < math.inf else None
    try:
        while (result := poll(waker)) is None:
            if timeout <= 0 or (timer and timer.poll(waker) is not None):
                raise Expired
            wakeups.futures[token] = loop.create_future()
            await wakeups.futures[token]
    finally:
        wakeups.futures.pop(token, None)
        if timer:
            timer.cancel()
    return result


async def finish(call: Call[T], timeout: float = math.inf) -> T:
    """Return the call's result. It is cancelled with the task."""
    try:
        return await wait(call.poll, timeout)
    finally:
        call.cancel()


class TimeSliced:
    """Lets other tasks run between calls that are always ready. These call `_yield` once `_slice_end` has passed."""

    _slice_end = 0.0

    async def _yield(self) -> None:
        try:
            await asyncio.sleep(0)
        finally:
            self._slice_end = monotonic() + TIME_SLICE_S
