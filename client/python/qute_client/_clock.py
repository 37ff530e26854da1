"""Clocks that go on with those of the native module while a test has stopped `time.monotonic` and `time.time`."""

import time
from collections.abc import Callable
from functools import partial
from inspect import isbuiltin

from ._platform import MONOTONIC_CLOCK

# freezegun replaces the attributes of all modules, but not what a `partial` holds. The slower second form is for an
# import while the clock is stopped.
monotonic: Callable[[], float] = (
    partial(time.monotonic) if isbuiltin(time.monotonic) else partial(time.clock_gettime, MONOTONIC_CLOCK)
)
unix_time: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_REALTIME)
