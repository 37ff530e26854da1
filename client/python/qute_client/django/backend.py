"""A backend for `django.tasks`, which needs Django 6.0 or later. The module `handler` runs its jobs."""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from typing import Any, ParamSpec, TypeVar

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask
from django.tasks.signals import task_enqueued
from django.utils import timezone
from django.utils.json import normalize_json

from .. import Client, Periodic, QuteError
from .. import _arguments as check
from .._native import check_group, check_topic
from ._declared import declared_task

__all__ = ["QuteBackend", "periodic"]

_P = ParamSpec("_P")
_R = TypeVar("_R")

_OPTIONS = ("name", "client", "modules")
# A request gets its error before gunicorn kills the process, which it does after 30 s.
_DELIVERY_TIMEOUT_S = 20
# Django makes a backend for each thread, and under ASGI for each request. They share a client, by its settings.
_clients: dict[str, Client] = {}


class QuteBackend(BaseTaskBackend):
    """Stores each task as a job in the topic of its queue. `enqueue` returns once the job is on disk.

    Attributes:
        name: The Qute queue of all workers, and the prefix of the topics. Default "tasks".
        client: Is made with the arguments in the option "client".
        modules: What a worker imports besides the URLconf and each application's `tasks`.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = False
    supports_priority = False

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        try:
            if unknown := [it for it in self.options if it not in _OPTIONS]:
                raise ValueError(f"there is no option {unknown[0]!r}, only {', '.join(_OPTIONS)}")
            self.name = check_group("name", self.options.get("name", "tasks"))
            self.modules = [check.text("modules", it) for it in check.items("modules", self.options.get("modules", []))]
            self.client = _shared_client(**self.options.get("client", {}))
            for queue in self.queues:
                self.topic(queue)
        except (TypeError, ValueError, QuteError) as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]: {error}") from error

    def topic(self, queue_name: str) -> str:
        """Return the topic of one of Django's queues."""
        return check_topic(f"the topic of the queue {queue_name!r}", f"{self.name}.{queue_name}")

    def enqueue(self, task: Task[_P, _R], args: list[Any], kwargs: dict[str, Any]) -> TaskResult[_P, _R]:
        """Store the job at once, also inside of a transaction, or raise `NotWritten` or `MaybeWritten`."""
        self.validate_task(task)
        _check_declared(task)
        result = TaskResult(
            task=task,
            id=uuid.uuid4().hex,
            status=TaskResultStatus.READY,
            enqueued_at=timezone.now(),
            started_at=None,
            finished_at=None,
            last_attempted_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )
        job = {"task": task.module_path, "args": result.args, "kwargs": result.kwargs, "id": result.id}
        if due := task.run_after:
            due = due if timezone.is_aware(due) else timezone.make_aware(due, timezone.get_default_timezone())
            job["run_after"] = due.isoformat()
        self.client.send(self.topic(task.queue_name), json=job, deliver_at=due)
        # After a receiver's exception, the caller would take the stored job for a refused one.
        task_enqueued.send_robust(type(self), task_result=result)
        return result


def periodic(
    name: str,
    task: Task[..., Any],
    *,
    args: Sequence[Any] = (),
    kwargs: Mapping[str, Any] | None = None,
    **schedule: Any,
) -> Periodic:
    """Make the periodic job of a task. `schedule` goes to `Periodic`; the default `zone` is `TIME_ZONE`."""
    if not isinstance(task, Task):
        raise check.wrong_type("task", "a Task", task)
    backend = task.get_backend()
    if not isinstance(backend, QuteBackend):
        raise InvalidTask(f"{task.module_path} has the backend {task.backend!r}, which is not a QuteBackend")
    if task.run_after:
        raise InvalidTask("a periodic task cannot have run_after")
    _check_declared(task)
    if schedule.get("cron"):
        schedule.setdefault("zone", settings.TIME_ZONE)
    job = {"task": task.module_path, "args": check.items("args", args), "kwargs": check.mapping("kwargs", kwargs or {})}
    return Periodic(name, backend.topic(task.queue_name), json=normalize_json(job), **schedule)


def _shared_client(**arguments: Any) -> Client:
    arguments.setdefault("delivery_timeout", _DELIVERY_TIMEOUT_S)
    key = repr(arguments)
    return _clients.get(key) or _clients.setdefault(key, Client(**arguments))


def _check_declared(task: Task[..., Any]) -> None:
    declared = declared_task(task.module_path)
    if declared is None or declared.func is not task.func or task.func.__module__ == "__main__":
        raise InvalidTask(
            f"no worker could find {task.module_path}: make @task its outermost decorator, in an importable module"
        )
