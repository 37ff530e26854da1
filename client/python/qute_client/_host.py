"""Notices the kinds of processes in which a client would hang, or lose records without a word."""

import logging
import multiprocessing
import sys


def refuse_green_threads() -> None:
    """A native wait never yields to other greenlets."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if (gevent and gevent.is_module_patched("threading")) or (eventlet and eventlet.is_monkey_patched("thread")):
        raise RuntimeError("qute_client does not work with gevent or eventlet: use real threads or asyncio")


_has_warned = False


def warn_if_daemonic() -> None:
    """Such a process, as the worker of a `Pool`, is usually ended by SIGTERM, without any exit hook."""
    global _has_warned
    if not _has_warned and multiprocessing.current_process().daemon:
        _has_warned = True
        logging.getLogger("qute_client").warning(
            "this worker process loses enqueued records when it is terminated: flush in each task, or use send"
        )
