"""The program `qute-worker`, which is also `python -m qute_client.worker`.

The main process never runs a handler, so no job can end it.

    --processes   main: the consumer, and `_pool` <-- a job, its verdict --> children: `_child`
    --threads     main: `_supervisor`             --- starts and stops ----> one child: `Consumer.run`
"""

import os
import signal
import sys
from collections.abc import Sequence

from .._errors import QuteError
from ._application import Failed, configure_logging, logger, set_up
from ._options import parse
from ._pool import run_pool
from ._supervisor import supervise

__all__ = ["main"]


def main(argv: Sequence[str] | None = None, prog: str | None = None) -> int:
    """Run a worker with this command line, in the main thread, and return its exit status."""
    options = parse(argv, prog or "qute-worker")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    if options.bootstrap is not None:
        # What handlers write with a plain `Client()` belongs in the same cluster.
        os.environ["QUTE_BOOTSTRAP"] = options.bootstrap
    # If it is ignored, the kernel discards the exit status of children.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    try:
        set_up(options)
        (supervise if options.threads else run_pool)(options)
    except (Failed, QuteError, OSError, TypeError, ValueError) as error:
        configure_logging(options)
        logger.error("the worker ends: %s", error)
        return Failed.of(error).status
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return 0
