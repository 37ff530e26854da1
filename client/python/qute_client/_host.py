"""Notices the kinds of processes in which a client would hang, or lose records without a word."""

import logging
import multiprocessing
import signal
import sys


def refuse_green_threads() -> None:
    """A native wait never yields to other greenlets."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if (gevent and gevent.is_module_patched("threading")) or (eventlet and eventlet.is_monkey_patched("thread")):
        raise RuntimeError("qute_client does not work with gevent or eventlet: use real threads or asyncio")


_has_warned = False


def warn_if_exit_is_skipped(is_managed: bool) -> None:
    """Warn once in a process that SIGTERM ends without any exit hook, even at a clean stop."""
    global _has_warned
    if _has_warned:
        return
    if not is_managed and _is_served_by_uvicorn():
        message = (
            "uvicorn skips the flush at the exit after SIGTERM, which loses enqueued records: "
            "put `with client` or `async with client` into the application's lifespan, or use send"
        )
    elif multiprocessing.current_process().daemon:  # Such as the worker of a `Pool`.
        message = "this worker process loses enqueued records when it is terminated: flush in each task, or use send"
    else:
        return
    _has_warned = True
    logging.getLogger("qute_client").warning(message)


def _is_served_by_uvicorn() -> bool:
    """After its shutdown, it restores the default action of the signal and raises it again."""
    if "uvicorn.server" not in sys.modules:
        return False
    handler = signal.getsignal(signal.SIGTERM)
    # The handler of a run may stand in front of it.
    return getattr(getattr(handler, "previous", handler), "__module__", None) == "uvicorn.server"
