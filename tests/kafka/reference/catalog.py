"""Collects the sequences under the names `MODULE.FUNCTION` and `MODULE.FUNCTION/CASE`."""

import importlib
import pkgutil
from collections.abc import Callable, Container, Iterable
from functools import partial
from typing import TypeVar

from . import sequences
from .session import VERSIONS, Session

Case = TypeVar("Case")
Sequence = Callable[[Session], None]
_ALL: dict[str, Sequence] = {}
# The names of those that the short part leaves out.
ONLY_IN_FULL: set[str] = set()


def _add(function: Callable[..., None], suffix: str, run: Sequence, is_short: bool = True) -> None:
    name = f"{function.__module__.rpartition('.')[2]}.{function.__name__}{suffix}"
    assert name not in _ALL, f"two sequences are called {name}"
    _ALL[name] = run
    if not is_short:
        ONLY_IN_FULL.add(name)


def sequence(function: Sequence) -> None:
    _add(function, "", function)


def each(
    cases: Iterable[Case], short: Container[Case] | None = None
) -> Callable[[Callable[[Session, Case], None]], None]:
    def add(function: Callable[[Session, Case], None]) -> None:
        for case in cases:
            _add(function, f"/{case}", partial(lambda case, s: function(s, case), case), short is None or case in short)

    return add


def each_version(api: str) -> Callable[[Sequence], None]:
    def add(function: Sequence) -> None:
        def run(version: int, s: Session) -> None:
            s.versions[api] = version
            function(s)

        first, last = VERSIONS[api]
        for version in range(first, last + 1):
            _add(function, f"/v{version}", partial(run, version), version in (first, last))

    return add


def load() -> dict[str, Sequence]:
    for module in pkgutil.iter_modules(sequences.__path__, f"{sequences.__name__}."):
        importlib.import_module(module.name)
    return _ALL
