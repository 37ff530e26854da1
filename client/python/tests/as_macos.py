"""Takes away the names that Python lacks on macOS. Tests have each interpreter import it at its start."""

import fcntl
import os
import signal
import socket

for module, name in [
    (fcntl, "F_SETSIG"),
    (os, "sched_getaffinity"),
    (os, "waitid"),
    (signal, "SIGRTMIN"),
    (socket, "MSG_NOSIGNAL"),
]:
    delattr(module, name)

# Since Python 3.13, `os` defines it with `sched_getaffinity` if that exists, and otherwise like this.
if hasattr(os, "process_cpu_count"):
    os.process_cpu_count = os.cpu_count
