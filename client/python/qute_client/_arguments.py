"""Checks of single arguments. Each takes the argument's name for its error, and returns what the native module reads."""

import operator
import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any, Literal, SupportsIndex, TypeAlias, TypeVar, get_args

T = TypeVar("T")
Check: TypeAlias = Callable[[str, Any], T]


@dataclass(frozen=True)
class Timestamp:
    """The position of the first record whose own timestamp is `at` or later, or the end if there is none."""

    at: datetime


Data: TypeAlias = bytes | bytearray | memoryview | str
"""A key or a value. Text is encoded as UTF-8."""
Duration: TypeAlias = float | timedelta
"""A number counts seconds."""
Headers: TypeAlias = Mapping[str, Data | None] | Iterable[tuple[str, Data | None]]
"""As pairs, names may repeat."""
Position: TypeAlias = Literal["start", "end"] | int | datetime | Timestamp
"""A number is an offset, and a datetime means the first record that was stored then or later."""
Topics: TypeAlias = str | Iterable[str] | Iterable[tuple[str, int]]
"""Whole topics, or pairs of a topic and a partition."""

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
# About 300 years. Longer durations, such as `math.inf`, count as this.
SECONDS_MAX = 1e10


def wrong_type(name: str, expected: str, value: object) -> TypeError:
    return TypeError(f"{name} must be {expected}, not {type(value).__name__}")


def optional(check: Check[T], /, **values: object) -> dict[str, T | None]:
    """Check each value that is not None."""
    return {name: None if value is None else check(name, value) for name, value in values.items()}


def flag(name: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise wrong_type(name, "a bool", value)
    return value


def integer(least: int, most: int) -> Check[int]:
    def check(name: str, value: SupportsIndex) -> int:
        if isinstance(value, bool) or not hasattr(value, "__index__"):
            raise wrong_type(name, "an int", value)
        if not least <= (number := operator.index(value)) <= most:
            raise ValueError(f"{name} must be between {least} and {most}, not {number}")
        return number

    return check


count = integer(1, 2**32 - 1)
index = integer(0, 2**32 - 1)
offset = integer(0, 2**63 - 1)


def text(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise wrong_type(name, "a str", value)
    try:
        value.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{name}: the text cannot be encoded as UTF-8") from None
    return value


def choice(literal: object) -> Check[str]:
    def check(name: str, value: str) -> str:
        if text(name, value) not in get_args(literal):
            raise ValueError(f"{name} must be {' or '.join(map(repr, get_args(literal)))}, not {value!r}")
        return value

    return check


def path(name: str, value: object) -> str:
    if not isinstance(value, str | os.PathLike):
        raise wrong_type(name, "a path", value)
    return text(name, os.fspath(value))


def seconds(name: str, value: object) -> float:
    if isinstance(value, timedelta):
        value = value.total_seconds()
    elif isinstance(value, bool) or not isinstance(value, (int, float)):
        raise wrong_type(name, "seconds or a timedelta", value)
    if not value >= 0:  # Also NaN.
        raise ValueError(f"{name} must be 0 or more seconds, not {value}")
    return min(value, SECONDS_MAX)


def positive_seconds(name: str, value: object) -> float:
    if not (result := seconds(name, value)):
        raise ValueError(f"{name} must be greater than 0")
    return result


def unix_us(name: str, value: object) -> int:
    if not isinstance(value, datetime):
        raise wrong_type(name, "a datetime", value)
    if value.utcoffset() is None:
        raise ValueError(f"{name} needs a time zone, as in datetime.now(timezone.utc)")
    return (value - EPOCH) // timedelta.resolution


def position(name: str, value: object) -> tuple[str, int]:
    if isinstance(value, str):
        return choice(Literal["start", "end"])(name, value), 0
    if isinstance(value, datetime):
        return "time", unix_us(name, value)
    if isinstance(value, Timestamp):
        return "timestamp", unix_us(name, value.at)
    if not isinstance(value, SupportsIndex):
        raise wrong_type(name, "'start', 'end', an offset, a datetime or a Timestamp", value)
    return "offset", offset(name, value)


def items(name: str, value: object) -> list[Any]:
    """Refuse text, bytes and mappings, whose elements are never what the caller means."""
    if isinstance(value, Data | Mapping) or not isinstance(value, Iterable):
        raise wrong_type(name, "a list or a similar iterable", value)
    return list(value)


def pair(name: str, value: object) -> tuple[Any, Any]:
    if not isinstance(value, (tuple, list)) or len(value) != 2:
        raise wrong_type(name, "a pair", value)
    return value[0], value[1]


def mapping(name: str, value: object) -> Mapping[Any, Any]:
    if not isinstance(value, Mapping):
        raise wrong_type(name, "a mapping", value)
    return value
