"""Qute for Django: the hook `around_job` for handlers that use the ORM, and in `backend` a backend for `django.tasks`.

As an installed application, it adds the command `qute_worker`.
"""

from ._connections import around_job

__all__ = ["around_job"]
