"""The members of the native `Record` that run Python code, and batches of records."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from json import loads
from typing import TYPE_CHECKING, Any, overload

from ._arguments import EPOCH, Duration, seconds
from ._errors import DecodeError

if TYPE_CHECKING:
    from ._native import Record


def text(self: Record) -> str:
    """Decode the value as UTF-8, or raise `DecodeError`. A missing value is the empty text."""
    try:
        return (self.value or b"").decode()
    except UnicodeDecodeError as error:
        raise _undecodable(self, f"the value is not UTF-8: {error}") from None


def json(self: Record) -> Any:
    """Decode the value as JSON, or raise `DecodeError`."""
    document = text(self)
    try:
        return loads(document)
    except (ValueError, RecursionError) as error:
        raise _undecodable(self, f"the value is not JSON: {error}") from None


def retry_after(self: Record, pause: Duration) -> None:
    """Have the group or the queue deliver the record again after the pause. A handler raises `RetryAfter` instead."""
    self._give_back(seconds("pause", pause))


def _timestamp(self: Record) -> datetime:
    """The time that the producer gave the record, in UTC."""
    try:
        return EPOCH + timedelta(milliseconds=self.timestamp_ms)
    except OverflowError:
        raise _undecodable(self, "the time is beyond the range of datetime: use timestamp_ms") from None


timestamp = property(_timestamp)


def _undecodable(record: Record, reason: str) -> DecodeError:
    error = DecodeError(f"topic {record.topic} partition {record.partition} offset {record.offset}: {reason}")
    error.topic, error.partition, error.offset = record.topic, record.partition, record.offset
    return error


class Batch(Sequence["Record"]):
    """Received records, which can be acknowledged together or one by one."""

    __slots__ = ("_next_offsets", "_records")

    def __init__(self, records: list[Record], next_offsets: dict[tuple[str, int], int]) -> None:
        self._records = records
        self._next_offsets = next_offsets

    def ack(self) -> bool:
        """Acknowledge all records. Return False if one of them will come again."""
        return False not in [record.ack() for record in self._records]

    def retry_after(self, pause: Duration) -> None:
        """Have the records that are not acknowledged delivered again after the pause."""
        for record in self._records:
            record.retry_after(pause)

    def next_offsets(self) -> dict[tuple[str, int], int]:
        """Return where each partition goes on after this batch, in the form of a consumer's `start_at`."""
        return dict(self._next_offsets)

    def __len__(self) -> int:
        return len(self._records)

    def __iter__(self) -> Iterator[Record]:
        return iter(self._records)

    @overload
    def __getitem__(self, index: int) -> Record: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[Record]: ...
    def __getitem__(self, index: int | slice) -> Record | Sequence[Record]:
        return self._records[index]

    def __repr__(self) -> str:
        return f"<Batch of {len(self)} records>"
