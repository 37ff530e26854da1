"""Clocks that go on with those of the native module while a test has stopped `time.monotonic` and `time.time`."""

from collections.abc import Callable
from functools import partial
from time import CLOCK_MONOTONIC, CLOCK_REALTIME, clock_gettime

monotonic: Callable[[], float] = partial(clock_gettime, CLOCK_MONOTONIC)
unix_time: Callable[[], float] = partial(clock_gettime, CLOCK_REALTIME)
