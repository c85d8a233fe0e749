"""Recognises tasks of task queues, which a schedule enqueues instead of running them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from django.apps import apps
from django.db import router

ENQUEUE: Final = ("enqueue", "delay", "send", "defer")
"""The name of the enqueue method in: django.tasks; Celery and RQ; Dramatiq; Procrastinate."""


def enqueuer(job: Any) -> Callable[[], Any] | None:
    """The method that enqueues the job, if it is a task."""
    found = (getattr(job, name, None) for name in ENQUEUE)
    return next((method for method in found if callable(method)), None)


def database_of(job: Any) -> str | None:
    """The alias of the database in which a task of django.tasks is enqueued; None when it is enqueued elsewhere.

    A task back end counts as a database back end if it belongs to an installed app with models.
    """
    get_backend = getattr(job, "get_backend", None)
    if get_backend is None:
        return None
    config = apps.get_containing_app_config(type(get_backend()).__module__)
    model = None if config is None else next(config.get_models(), None)
    return None if model is None else router.db_for_write(model)
