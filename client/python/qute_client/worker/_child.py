"""The program of a process that runs handlers. It receives the options, in a pool also records, and sends these:

("ready",)                   the handler is imported
("done", verdict)            in a pool: the job has ended, and None is success
("ended", is_clean)          with threads: the run has ended, and another process can go on
("failed", reason, status)   the application or the settings are unusable
"""

import asyncio
import faulthandler
import io
import os
import socket
import sys
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from .. import aio
from .._client import Client
from .._errors import QuteError, Timeout
from .._handlers import Unusable, log_failure
from .._native import Record
from .._platform import DUMP_SIGNAL, watch_lifeline
from .._signals import stopping
from .._verdict import Verdict
from ._application import Failed, announce, configure_logging, consumer_of, logger, set_up
from ._channel import Channel
from ._handler import Handler
from ._options import Options, run_settings
from ._stop import Stop

T = TypeVar("T")


def main() -> None:
    end, lifeline = map(int, sys.argv[-2:])
    sys.argv[:] = ["qute-worker"]
    os.set_inheritable(end, False)
    os.set_inheritable(lifeline, False)
    watch_lifeline(lifeline)
    faulthandler.enable()
    faulthandler.register(DUMP_SIGNAL, chain=True)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # A kill must not take the output of earlier jobs with it.
    with socket.socket(fileno=end) as connection, suppress(EOFError, ConnectionError):
        channel = Channel(connection)
        options = Options(**channel.receive())
        try:
            set_up(options)
            handler = Handler(options)
            configure_logging(options)
            if options.threads:
                handler.context.run(_run, channel, handler, options)
            else:
                _serve(channel, handler)
        except (Failed, QuteError, OSError, TypeError, ValueError) as error:
            channel.send(("failed", str(error), Failed.of(error).status))


def _serve(channel: Channel, handler: Handler) -> None:
    # All jobs share the loop, to which the application's connections are bound.
    loop = _new_loop() if handler.is_async else None

    def attempt(record: Record) -> tuple[object, ...] | None:
        try:
            if loop:
                _complete(loop, handler.call_async(record))
            else:
                handler.call(record)
        except Unusable:
            raise
        except BaseException as error:  # noqa: BLE001
            verdict = Verdict.of(error)
            log_failure(record, verdict, error)
            return tuple(verdict)
        return None

    # systemd signals all processes of a service, but the pool decides when this one ends.
    with stopping(Stop()):
        channel.send(("ready",))
        while True:
            channel.send(("done", handler.context.copy().run(attempt, Record._make(*channel.receive()))))


def _run(channel: Channel, handler: Handler, options: Options) -> None:
    client: Any = (aio.Client if handler.is_async else Client)(options.bootstrap)
    consumer = consumer_of(client, options)
    settings = run_settings(options) | {"liveness_file": options.liveness_file}
    with stopping(Stop(consumer.stop)):
        channel.send(("ready",))
        announce(options)
        try:
            if handler.is_async:
                report = _complete(_new_loop(), consumer.run(handler.call_async, **settings))
            else:
                report = consumer.run(handler.call, **settings)
        except Timeout as error:
            logger.warning("the process ends: %s", error)
            channel.send(("ended", False))
            sys.exit(1)
        logger.info("the worker has stopped: %s", report)
        channel.send(("ended", True))


def _new_loop() -> asyncio.AbstractEventLoop:
    asyncio.set_event_loop(loop := asyncio.new_event_loop())
    return loop


def _complete(loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, T]) -> T:
    task = loop.create_task(coroutine)
    while not task.done():
        # Any task that raises these breaks out of the loop. The handler that awaits it gets them, too.
        with suppress(SystemExit, KeyboardInterrupt):
            loop.run_until_complete(task)
    return task.result()
