"""Runs the jobs of `django.tasks`.

A job is a JSON object with the dotted name of a `task`, and optionally `args`, `kwargs`, `id` and `run_after`.
"""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncGenerator, Awaitable, Generator
from dataclasses import replace
from datetime import datetime
from importlib import import_module
from traceback import format_exception
from typing import Any

import django
from django.apps import apps
from django.conf import settings
from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus, task_backends
from django.tasks.base import DEFAULT_TASK_PRIORITY, TaskError
from django.tasks.exceptions import InvalidTask
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.module_loading import autodiscover_modules

from .. import GiveUp, Record, RetryAfter
from ._connections import around_job
from ._declared import declared_task
from .backend import QuteBackend

__all__ = ["run_task", "setup"]

_FIELDS = {"task": str, "args": list, "kwargs": dict, "id": str, "run_after": str}


def setup() -> None:
    """Set Django up, and import the modules that declare tasks."""
    if not apps.ready:
        django.setup()
    autodiscover_modules("tasks")
    if urls := getattr(settings, "ROOT_URLCONF", None):
        import_module(urls)
    for backend in _backends():
        for module in backend.modules:
            import_module(module)


def run_task(job: Record) -> None:
    """The handler that calls a job's task, inside of `around_job`. The task's module must be imported already."""
    result = _result_of(job)
    sender = type(result.task.get_backend())
    with around_job(job):
        try:
            task_started.send(sender, task_result=result)
            value = _call(result)
        except BaseException as error:
            task_finished.send_robust(sender, task_result=_failed(result, error))
            raise
        result = replace(result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now())
        object.__setattr__(result, "_return_value", value)
        # A receiver's exception must not repeat the finished task.
        task_finished.send_robust(sender, task_result=result)


def _call(result: TaskResult[..., Any]) -> object:
    context = [TaskContext(task_result=result)] if result.task.takes_context else []
    value = result.task.call(*context, *result.args, **result.kwargs)
    if isinstance(value, Awaitable | Generator | AsyncGenerator):
        raise GiveUp(f"{result.task.module_path} has returned {value!r} instead of finishing its work")
    return value


def _failed(result: TaskResult[..., Any], error: BaseException) -> TaskResult[..., Any]:
    if isinstance(error, RetryAfter):
        return replace(result, status=TaskResultStatus.READY)
    path = f"{type(error).__module__}.{type(error).__qualname__}"
    cause = TaskError(exception_class_path=path, traceback="".join(format_exception(error)))
    return replace(result, status=TaskResultStatus.FAILED, finished_at=timezone.now(), errors=[cause])


def _result_of(job: Record) -> TaskResult[..., Any]:
    fields = _fields_of(job)
    task = _task_of(job.topic, fields)
    now = timezone.now()
    return TaskResult(
        task=task,
        id=fields.get("id") or f"{job.timestamp_ms}-{job.partition}-{job.offset}-{job.topic}",
        status=TaskResultStatus.RUNNING,
        enqueued_at=_django_time(job.timestamp),
        started_at=now,
        finished_at=None,
        last_attempted_at=now,
        args=fields.get("args", []),
        kwargs=fields.get("kwargs", {}),
        backend=task.backend,
        errors=[],
        # Django counts the attempts by this list. A queue keeps their number, but not their workers.
        worker_ids=[*["unknown"] * (job.attempt - 1), f"{socket.gethostname()}:{os.getpid()}"],
    )


def _fields_of(job: Record) -> dict[str, Any]:
    fields = job.json()
    if not isinstance(fields, dict) or "task" not in fields:
        raise GiveUp('the job is not a JSON object with a "task"')
    for name, kind in _FIELDS.items():
        if name in fields and not isinstance(fields[name], kind):
            raise GiveUp(f'"{name}" must be a {kind.__name__}, not {type(fields[name]).__name__}')
    if "run_after" in fields:
        try:
            fields["run_after"] = _django_time(datetime.fromisoformat(fields["run_after"]))
        except (ValueError, OverflowError) as error:
            raise GiveUp(f'"run_after" is not a time: {error}') from None
    return fields


def _task_of(topic: str, fields: dict[str, Any]) -> Task[..., Any]:
    task = declared_task(fields["task"])
    if task is None:
        # This is retried, because during a deployment a newer worker may have the task.
        raise InvalidTask(
            f"{fields['task']!r} is not a declared task. If it has @task, add its module to the option 'modules'"
        )
    for backend in _backends():
        queue = topic.removeprefix(f"{backend.name}.")
        if queue != topic and (queue in backend.queues or not backend.queues):
            due = fields.get("run_after")
            return task.using(backend=backend.alias, queue_name=queue, run_after=due, priority=DEFAULT_TASK_PRIORITY)
    return task


def _backends() -> list[QuteBackend]:
    return [it for it in task_backends.all() if isinstance(it, QuteBackend)]


def _django_time(time: datetime) -> datetime:
    if timezone.is_naive(time):
        raise ValueError("it has no time zone")
    return time if settings.USE_TZ else timezone.make_naive(time, timezone.get_default_timezone())
