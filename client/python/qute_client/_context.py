"""Which context variables of a run's caller its jobs inherit.

Settings have to reach the handlers. A database session must not, or one job's rollback undoes the work of the others.
Libraries expect tasks to share the objects in their variables, and threads to have their own.
"""

import decimal
import logging
from collections.abc import Callable
from contextvars import Context, copy_context
from datetime import tzinfo
from types import EllipsisType
from typing import Any, TypeAlias

from . import _unflushed
from ._handlers import logger
from ._log import emit
from ._native import Record

Hook: TypeAlias = Callable[[Record], Any]

# Extensions keep a session for each application context, whose variables have these prefixes.
APPLICATIONS = "flask.", "quart."


def inherit(around: Hook | None, *, is_async: bool) -> tuple[Context, Hook | None]:
    """Return the context of which each job gets a copy, and the hook. Flask's application context is its default."""
    context, application, withheld = Context(), None, set()
    for variable, value in copy_context().items():
        name = variable.name
        if variable in (_unflushed.latest, _unflushed.job, _unflushed.of_handler):
            continue
        if name == "flask.app_ctx" or (name == "quart.app_ctx" and is_async):
            application = value.app
        elif name.startswith(APPLICATIONS) or hasattr(type(value), "rollback"):
            withheld.add(name)
        elif is_async or _is_plain(value):
            context.run(variable.set, value)
        elif name != "asgiref.local":  # Django fills these in each thread.
            withheld.add(name)
    if around is not None:
        return context, around
    if withheld:
        message = "jobs do not inherit the context variables %s, whose objects they would share: set them in `around`"
        emit(logger, logging.WARNING, message, sorted(withheld))
    return context, None if application is None else lambda _: application.app_context()


def _is_plain(value: object) -> bool:
    if isinstance(value, tuple | frozenset):
        return all(map(_is_plain, value))
    # By convention, only immutable objects are hashed by their contents.
    is_immutable = type(value).__hash__ not in (None, object.__hash__)
    return is_immutable or isinstance(value, EllipsisType | tzinfo | decimal.Context | None)
