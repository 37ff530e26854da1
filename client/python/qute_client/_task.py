"""One task of an `App`, and how its arguments become a job."""

from __future__ import annotations

import copy
import inspect
import json
import math
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar, overload

from . import _arguments as check
from . import _atomic
from ._arguments import Duration, optional
from ._chain import Chain, Step, job_value
from ._errors import QuteError
from ._tasks import TaskPolicy

if TYPE_CHECKING:
    from . import aio
    from ._app import App
    from ._jobs import JobHandle

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")

# Each is the rank of the topic with this suffix.
PRIORITIES = {1: ".high", 0: "", -1: ".low"}


def check_priority(value: int) -> int:
    return check.integer(min(PRIORITIES), max(PRIORITIES))("priority", value)


def check_plain(name: str, value: object) -> None:
    """Refuse what JSON would turn into another type than the task's signature says. Only a tuple becomes a list."""
    if isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(key, str):
                raise TypeError(f"{name} has the key {key!r}, but the keys of JSON are strings")
            check_plain(name, item)
    elif isinstance(value, list | tuple):
        for item in value:
            check_plain(name, item)
    elif isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"{name} has {value}, which is no JSON value")
    elif not isinstance(value, str | int | float | None):
        raise TypeError(f"{name} has an object of type {type(value).__name__}, which is no JSON value: convert it")


class Task(Generic[P, R]):
    """A function that `App.task` has decorated. A call runs it here and now, and `enqueue` has a worker run it.

    Attributes:
        name: What its jobs call it.
        function: The function itself.
    """

    def __init__(
        self,
        app: App,
        function: Callable[P, R],
        name: str,
        policy: TaskPolicy,
        priority: int,
        topic: str | None,
        unique_for: Duration | None,
    ) -> None:
        update_wrapper(self, function, updated=())
        self.name = name
        self.function = function
        self._app = app
        self._policy = policy
        # A decorator may supply further arguments, so its own signature counts.
        self._signature = inspect.signature(function, follow_wrapped=False)
        self._has_own_topic = topic is not None
        self._topic = self._usual_topic = topic or app.name + PRIORITIES[priority]
        # Further arguments of `submit`.
        self._options: dict[str, Any] = {}
        if unique_for is not None:
            self._options["unique_for"] = check.positive_seconds("unique_for", unique_for)

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def using(
        self,
        *,
        delay: Duration | None = None,
        deliver_at: datetime | None = None,
        priority: int | None = None,
        unique: str | None = None,
        unique_for: Duration | None = None,
        transaction: Any = None,
    ) -> Task[P, R]:
        """Return a copy that enqueues with these options, which are those of `Client.submit` and `App.task`.

        `unique` takes the place of the arguments in telling which jobs of this task are the same.
        """
        given = {
            **optional(check.seconds, delay=delay),
            **optional(check.text, unique=unique),
            **optional(check.positive_seconds, unique_for=unique_for),
            "deliver_at": deliver_at,
            "transaction": transaction,
        }
        task = copy.copy(self)
        task._options = self._options | {name: it for name, it in given.items() if it is not None}
        if priority is not None:
            if self._has_own_topic:
                raise ValueError(f"{self.name} has a topic of its own, and so one priority")
            task._topic = self._app.name + PRIORITIES[check_priority(priority)]
        return task

    @overload
    def enqueue(self: Task[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[T]: ...
    @overload
    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]: ...
    def enqueue(self, /, *args: Any, **kwargs: Any) -> JobHandle[Any]:
        """Store a job that calls the task, and return its handle once the job is on disk.

        In an atomic task it returns at once, and the job is stored by the transaction that finishes that task.
        """
        return self._submit(self._submission(args, kwargs))

    @overload
    async def aenqueue(
        self: Task[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> aio.JobHandle[T]: ...
    @overload
    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> aio.JobHandle[R]: ...
    async def aenqueue(self, /, *args: Any, **kwargs: Any) -> aio.JobHandle[Any]:
        """Do what `enqueue` does, with asyncio."""
        return await self._asubmit(self._submission(args, kwargs))

    @overload
    def s(self: Task[P, Coroutine[Any, Any, T]], /, *args: Any, **kwargs: Any) -> Chain[T]: ...
    @overload
    def s(self, /, *args: Any, **kwargs: Any) -> Chain[R]: ...
    def s(self, /, *args: Any, **kwargs: Any) -> Chain[Any]:
        """Make a call for a `Chain`. The result of the task before it goes in front of these arguments."""
        return Chain(Step(self, args, kwargs, takes_result=True))

    @overload
    def si(self: Task[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs) -> Chain[T]: ...
    @overload
    def si(self, /, *args: P.args, **kwargs: P.kwargs) -> Chain[R]: ...
    def si(self, /, *args: Any, **kwargs: Any) -> Chain[Any]:
        """Make a call for a `Chain` that gets only these arguments."""
        return Chain(Step(self, args, kwargs, takes_result=False))

    def record(self, /, *args: P.args, **kwargs: P.kwargs) -> tuple[str, bytes]:
        """Return the topic and the value of the job, for an outbox that `using(transaction=...)` does not reach."""
        if self._options:
            raise ValueError(f"a record of {self.name} cannot have {', '.join(self._options)}")
        return self._topic, self._value(args, kwargs)

    def _tick(self, /, *args: Any, **kwargs: Any) -> tuple[str, bytes]:
        """Each tick is stored once anyway, so `unique_for` does not apply."""
        if options := [it for it in self._options if it != "unique_for"]:
            raise ValueError(f"a periodic job of {self.name} cannot have {', '.join(options)}")
        return self._topic, self._value(args, kwargs)

    def _submit(self, submission: dict[str, Any]) -> JobHandle[Any]:
        client = self._app.client
        if text := _atomic.add(client, self.name, submission):
            return client.job(self._app.name, text)
        with _advice_on_topics():
            return client.submit(**submission)

    async def _asubmit(self, submission: dict[str, Any]) -> aio.JobHandle[Any]:
        client = self._app._async_client
        if text := _atomic.add(client, self.name, submission):
            return client.job(self._app.name, text)
        with _advice_on_topics():
            return await client.submit(**submission)

    def _value(self, args: tuple[Any, ...], kwargs: dict[str, Any], links: list[Any] | None = None) -> bytes:
        self._check_call(args, kwargs)
        return job_value(self.name, args, kwargs, links)

    def _check_call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self.name}: {error}") from None
        for name, value in bound.arguments.items():
            check_plain(f"the argument {name!r} of {self.name}", value)

    def _submission(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], links: list[Any] | None = None
    ) -> dict[str, Any]:
        value = self._value(args, kwargs, links)
        options = self._options | {"topic": self._topic, "value": value, "queue": self._app.name}
        if "unique_for" in options:
            if self._topic != self._usual_topic:
                raise ValueError(f"a job is unique within its topic, so one of {self.name} keeps the task's priority")
            options["unique"] = json.dumps(
                [self.name, options.get("unique") or self._arguments(args, kwargs)], sort_keys=True
            )
        return options

    def _arguments(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """`f(1)`, `f(x=1)` and, if that is the default, `f()` are the same job."""
        parameters = inspect.signature(self.function).parameters
        try:
            given = inspect.signature(self.function).bind_partial(*args, **kwargs).arguments
        except TypeError:  # A decorator takes other arguments than the function.
            return {"args": args, "kwargs": kwargs}
        # A decorator may supply a leading argument, so a positional one may belong to another parameter.
        certain = kwargs if hasattr(self.function, "__wrapped__") else given
        defaulted = {name for name, it in given.items() if name in certain and _is_equal(it, parameters[name].default)}
        return {name: it for name, it in given.items() if name not in defaulted}

    def __repr__(self) -> str:
        return f"<Task {self.name!r} of {self._app.name!r}>"


def _is_equal(value: object, default: object) -> bool:
    return type(value) is type(default) and value == default


@contextmanager
def _advice_on_topics() -> Iterator[None]:
    try:
        yield
    except QuteError as error:
        if error.code == "unknown_topic":
            error.args = (f"{error}; start a worker, or call the app's create_topics()",)
        raise
