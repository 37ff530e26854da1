"""The fields of a record to be written, in the form that the native module reads."""

from collections.abc import Mapping
from datetime import date, datetime, time
from decimal import Decimal
from json import JSONEncoder
from typing import Final, TypeAlias
from uuid import UUID

from . import _arguments as check
from ._arguments import Data, Duration, Headers
from ._clock import unix_time
from ._native import to_bytes

# Headers, partition, and timestamp and due time in Unix microseconds.
Extras: TypeAlias = tuple[list[tuple[str, bytes | None]], int | None, int | None, int | None]
# Value, key and the rest.
Fields: TypeAlias = tuple[Data | None, Data | None, Extras | None]


class _Unset:
    def __repr__(self) -> str:
        return "<unset>"


# The default of `json`, for which None means null.
UNSET: Final = _Unset()


def _json_text(value: object) -> str:
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID | Decimal):
        return str(value)
    raise TypeError(f"an object of type {type(value).__name__} has no JSON form")


_encode = JSONEncoder(default=_json_text, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def json_value(value: Data | None, json: object) -> bytes:
    if value is not None:
        raise TypeError("pass value or json, not both")
    try:
        return _encode(json).encode()
    except TypeError as error:
        raise TypeError(f"json: {error}: convert it, or encode the document yourself and pass it as value") from None
    except ValueError as error:
        raise ValueError(f"json: {error}") from None


def extras(
    headers: Headers | None,
    partition: int | None,
    timestamp: datetime | None,
    delay: Duration | None,
    deliver_at: datetime | None,
) -> Extras:
    return (
        [] if headers is None else _headers(headers),
        None if partition is None else check.index("partition", partition),
        None if timestamp is None else check.unix_us("timestamp", timestamp),
        _due_us(delay, deliver_at),
    )


def _headers(headers: Headers) -> list[tuple[str, bytes | None]]:
    pairs = (
        headers.items()
        if isinstance(headers, Mapping)
        else [check.pair("each of headers", it) for it in check.items("headers", headers)]
    )
    return [(check.text("a name in headers", name), to_bytes("a value in headers", value)) for name, value in pairs]


def _due_us(delay: Duration | None, deliver_at: datetime | None) -> int | None:
    if delay is None:
        return None if deliver_at is None else check.unix_us("deliver_at", deliver_at)
    if deliver_at is not None:
        raise TypeError("pass delay or deliver_at, not both")
    return round((unix_time() + check.seconds("delay", delay)) * 1e6)


class NewRecord:
    """A record for `append_at` that has more than a value. The arguments are those of `send`."""

    __slots__ = ("_fields",)

    def __init__(
        self,
        value: Data | None = None,
        *,
        json: object = UNSET,
        key: Data | None = None,
        headers: Headers | None = None,
        timestamp: datetime | None = None,
    ) -> None:
        value = to_bytes("value", value) if json is UNSET else json_value(value, json)
        self._fields: Fields = value, to_bytes("key", key), extras(headers, None, timestamp, None, None)

    def __repr__(self) -> str:
        value, key, _ = self._fields
        return f"<NewRecord key={key!r} value={value!r}>"


def fields_of(record: object) -> Fields:
    if isinstance(record, NewRecord):
        return record._fields
    if not isinstance(record, Data):
        raise check.wrong_type("each of records", "a NewRecord, bytes or str", record)
    return record, None, None
