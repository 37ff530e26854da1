"""Starts and ends a process that runs handlers.

It is a new interpreter, because a fork would share the application's connections and inherit held locks. It has its own
session, so a signal to the worker's process group does not reach it, and what a handler starts can be killed with it.
"""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Container
from contextlib import suppress
from time import monotonic

from .._platform import arm_lifeline, exit_status
from ._channel import Channel
from ._options import Options

# How long the application's exit hooks may take.
EXIT_TIMEOUT_S = 10.0
# How often deadlines and exits are checked. A fork of the process may keep its socket open, so that does not tell.
CHECK_INTERVAL_S = 0.1
# A process that ends by itself is replaced no sooner after its start.
RESTART_INTERVAL_S = 1.0
# The worker ends if a replacement fails to start so often in a row.
STARTS_MAX = 3

PROGRAM = (
    "import json, os, sys; sys.path[:] = json.loads(os.environ.pop('_QUTE_PATH')); "
    "from qute_client.worker._child import main; main()"
)


class Process:
    def __init__(self, options: Options) -> None:
        ours, theirs = socket.socketpair()
        watched, self._lifeline = os.pipe()
        flags = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]
        with theirs, open(watched, "rb"):
            self._popen = subprocess.Popen(
                # The handler's name is for `ps`.
                [sys.executable, *flags, "-c", PROGRAM, options.handler, str(theirs.fileno()), str(watched)],
                env=os.environ | {"_QUTE_PATH": json.dumps(sys.path, default=str)},
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno(), watched],
                start_new_session=True,
            )
            self.pid = self._popen.pid
            arm_lifeline(watched, self.pid)
        self.started = monotonic()
        ours.setblocking(False)
        self.channel = Channel(ours)
        with suppress(ConnectionError):
            self.channel.send(vars(options))

    def ending(self) -> str | None:
        """Say how the process has ended, if it has. Its group keeps its id until `kill`."""
        status = exit_status(self._popen)
        if status is None:
            return None
        if status >= 0:
            return f"has exited with status {status}"
        try:
            return f"was killed by {signal.Signals(-status).name}"
        except ValueError:
            return f"was killed by signal {-status}"

    def kill(self) -> None:
        """Kill what is left of the process group. It does not wait, since a hanging disk can delay even SIGKILL."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, signal.SIGKILL)

    def close(self) -> None:
        self.kill()
        self.channel.socket.close()
        os.close(self._lifeline)
        self._popen.poll()


def reap_orphans(own: Container[int]) -> None:
    """As the first process of a container, the worker inherits the children of killed handlers."""
    if sys.platform == "linux" and os.getpid() == 1:
        with suppress(ChildProcessError):
            while (it := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and it.si_pid not in own:
                os.waitpid(it.si_pid, 0)
