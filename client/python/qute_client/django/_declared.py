"""Finds the task that a job names.

Whoever may write to a topic chooses that name. So a job never causes an import or a computed attribute, and finds
nothing but what `@task` has made.
"""

import sys
from typing import Any

from django.tasks import Task


def declared_task(path: str) -> "Task[..., Any] | None":
    module, _, name = path.rpartition(".")
    found: Any = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    # `isinstance` would evaluate a lazy object.
    return found if issubclass(type(found), Task) else None
