"""The client of Qute, a distributed message queue.

    client = qute_client.Client("127.0.0.1:7700")
    client.send("jobs", json={"file": "cat.png"}, delay=600)
    client.consumer("jobs", queue="resize").run(resize, dead_letters="jobs-dead")

`qute_client.aio` has the same calls for asyncio, and `qute_client.testing` a cluster in memory. The loggers are
`qute_client` and those below it.
"""

from . import _exit, _native
from ._arguments import Data, Duration, Headers, Position, Timestamp, Topics
from ._client import Client
from ._consumer import Consumer
from ._errors import (
    BufferFull,
    Closed,
    Conflict,
    Corrupt,
    DecodeError,
    Denied,
    Exists,
    Fenced,
    GiveUp,
    HandlerFailed,
    Internal,
    Invalid,
    MaybeWritten,
    NotEmpty,
    NotFound,
    NotWritten,
    OutOfRange,
    QuteError,
    Recreated,
    Refused,
    RetryAfter,
    SendError,
    Timeout,
    TooLarge,
    Unavailable,
    Undelivered,
    Unreachable,
)
from ._native import DeadLetter, Record
from ._outgoing import NewRecord
from ._periodic import Periodic
from ._queues import JobFilter, Jobs, JobsChanged, JobState, PeriodicStatus, QueueStatus
from ._record import Batch
from ._results import Partition, RunReport, Topic, Written

__all__ = [
    "Batch",
    "BufferFull",
    "Client",
    "Closed",
    "Conflict",
    "Consumer",
    "Corrupt",
    "Data",
    "DeadLetter",
    "DecodeError",
    "Denied",
    "Duration",
    "Exists",
    "Fenced",
    "GiveUp",
    "HandlerFailed",
    "Headers",
    "Internal",
    "Invalid",
    "JobFilter",
    "JobState",
    "Jobs",
    "JobsChanged",
    "MaybeWritten",
    "NewRecord",
    "NotEmpty",
    "NotFound",
    "NotWritten",
    "OutOfRange",
    "Partition",
    "Periodic",
    "PeriodicStatus",
    "Position",
    "QueueStatus",
    "QuteError",
    "Record",
    "Recreated",
    "Refused",
    "RetryAfter",
    "RunReport",
    "SendError",
    "Timeout",
    "Timestamp",
    "TooLarge",
    "Topic",
    "Topics",
    "Unavailable",
    "Undelivered",
    "Unreachable",
    "Written",
]
__version__: str = _native.VERSION

_exit.register()
