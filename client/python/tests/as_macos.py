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
