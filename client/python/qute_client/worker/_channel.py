"""Messages between the worker and one of its processes: a length, and plain values in the format of `marshal`."""

import marshal
import socket
import struct
from typing import Any

from .._platform import NO_SIGPIPE

LENGTH = struct.Struct("=I")
READ_BYTES = 1 << 16


class Channel:
    """One end of a socket pair. The worker's end does not block, so a frozen process cannot hold up the others."""

    def __init__(self, end: socket.socket) -> None:
        self.socket = end
        self.unsent = bytearray()
        self._received = bytearray()

    def send(self, message: Any) -> None:
        body = marshal.dumps(message)
        self.unsent += LENGTH.pack(len(body)) + body
        self.flush()

    def flush(self) -> None:
        try:
            while self.unsent:
                del self.unsent[: self.socket.send(self.unsent, NO_SIGPIPE)]
        except BlockingIOError:
            pass

    def receive(self) -> Any:
        """Return the next message, or None if that would block.

        Raises:
            EOFError: The other end is closed, and has read everything.
            ConnectionError: It was closed before it had read the last message.
        """
        data = self._received
        while len(data) < LENGTH.size or len(data) < (end := LENGTH.size + LENGTH.unpack_from(data)[0]):
            try:
                piece = self.socket.recv(READ_BYTES)
            except BlockingIOError:
                return None
            if not piece:
                raise EOFError
            data += piece
        message = marshal.loads(data[LENGTH.size : end])
        del data[:end]
        return message
