"""What differs between Linux and macOS. Each choice goes by whether a name exists, so tests on Linux can take the names away."""

import fcntl
import os
import signal
import socket
import subprocess
import time

# It makes a process print its stacks and die. Unlike SIGABRT, it leaves no core file.
DUMP_SIGNAL: int = signal.SIGRTMIN + 7 if hasattr(signal, "SIGRTMIN") else signal.SIGVTALRM
# Without it, Python's default of ignoring SIGPIPE has to do.
NO_SIGPIPE: int = getattr(socket, "MSG_NOSIGNAL", 0)
# The clock of `time.monotonic`.
MONOTONIC_CLOCK: int = getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC)


def usable_cores() -> int:
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def exit_status(process: "subprocess.Popen[bytes]") -> int | None:
    """Return what `poll` would. Where possible, the process stays a zombie, so that nobody else gets its id.

    Elsewhere, the shell of `watch_lifeline` keeps the id of the process group in use.
    """
    if not hasattr(os, "waitid"):
        return process.poll()
    status = os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    if status is None:
        return None
    number: int = status.si_status
    return number if status.si_code == os.CLD_EXITED else -number


def arm_lifeline(pipe: int, group: int) -> None:
    """Have the kernel kill the process group when the pipe's other end closes, as it does when the worker is killed.

    A watching thread would need the GIL, and `PR_SET_PDEATHSIG` would spare the processes that a handler has started.
    """
    if hasattr(fcntl, "F_SETSIG"):
        fcntl.fcntl(pipe, fcntl.F_SETOWN, -group)
        fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)


def watch_lifeline(pipe: int) -> None:
    """Where `arm_lifeline` does nothing, leave a shell in the caller's process group that does the same."""
    if not hasattr(fcntl, "F_SETSIG"):
        # The first shell exits at once, so that the application has no child that it does not know.
        script = "trap '' HUP INT QUIT TERM; exec 3<&0; (read -r line <&3; kill -KILL 0) >/dev/null 2>&1 &"
        subprocess.run(["/bin/sh", "-c", script], stdin=pipe, env={}, check=True)
