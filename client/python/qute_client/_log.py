"""A thread that passes Rust's log lines to `logging`, so that a slow log handler holds up nothing else."""

import logging
import os
import sys
import threading
import traceback
from contextlib import suppress
from typing import Any

from . import _host, _native

# How often the thread looks whether DEBUG is enabled.
LEVEL_INTERVAL_S = 1.0
# How long a fork or the exit waits for a log handler.
HANDLER_TIMEOUT_S = 2.0

LOGGERS = [logging.getLogger(f"qute_client{it}") for it in ("", ".connection", ".fetch", ".group", ".metadata")]


def emit(logger: logging.Logger, level: int, message: str, *arguments: object, **options: Any) -> None:
    """Log a line. A log handler that raises is reported as `logging` reports its own failures."""
    try:
        logger.log(level, message, *arguments, stacklevel=2, **options)
    except Exception:  # noqa: BLE001
        if logging.raiseExceptions and sys.stderr:
            with suppress(OSError, ValueError):
                traceback.print_exc()


class Forwarder:
    """Owns the thread of each process."""

    def __init__(self) -> None:
        # By the number of forks. `setdefault` picks one thread without a lock, which a child could inherit.
        self._threads: dict[int, threading.Thread] = {}
        self._emitting = threading.RLock()
        self._has_feedback = False

    def check_host(self) -> None:
        """Raise what `on_wait` would, before a call has had its effect."""
        if _native.forks() not in self._threads:
            _host.refuse_green_threads()

    def on_wait(self) -> None:
        """Start the thread if this process has none. The first call of each client waits, and so comes here."""
        thread = self._threads.get(forks := _native.forks())
        if thread is None:
            _host.refuse_green_threads()
            thread = threading.Thread(target=self._forward, name="qute-log", daemon=True)
            if self._threads.setdefault(forks, thread) is thread:
                self._emitting = threading.RLock()
                with suppress(RuntimeError):  # The interpreter exits, and `close` takes the lines.
                    thread.start()
        elif thread.ident == threading.get_ident():
            # A log handler uses a client, so each debug line would cause the next.
            self._has_feedback = True
            self.follow_level()

    def follow_level(self) -> None:
        _native.log_debug(not self._has_feedback and any(it.isEnabledFor(logging.DEBUG) for it in LOGGERS))

    def close(self) -> None:
        """Pass on the last lines."""
        _native.close_log()
        thread = self._threads.get(_native.forks())
        if thread and thread.is_alive():
            thread.join(HANDLER_TIMEOUT_S)
        else:
            self._forward()

    def pause(self) -> None:
        """Keep the thread out of log handlers, or a forked child could inherit the lock of a file that it writes."""
        if _native.forks() in self._threads:
            self._emitting.acquire(timeout=HANDLER_TIMEOUT_S)

    def resume(self) -> None:
        with suppress(RuntimeError):  # `pause` has not got the lock.
            self._emitting.release()

    def _forward(self) -> None:
        waker = _native.Waker()
        with suppress(EOFError):
            while True:
                self.follow_level()
                while lines := _native.poll_log(waker):
                    for target, level, message in lines:
                        with self._emitting:
                            emit(logging.getLogger(target.replace("::", ".")), level, message)
                waker.park(LEVEL_INTERVAL_S)


forwarder = Forwarder()
os.register_at_fork(before=forwarder.pause, after_in_parent=forwarder.resume)
