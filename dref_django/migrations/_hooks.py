"""What the app does around `migrate`. Every project loads this module, so it imports the rest only then."""

from __future__ import annotations

import logging
import sys
from typing import Any

from django.apps import AppConfig
from django.db import connections
from django.db.models.signals import post_migrate, pre_migrate


def install(app: AppConfig) -> None:
    post_migrate.connect(_complete_tables, sender=app, dispatch_uid="dref_django.complete_tables")
    for signal in (pre_migrate, post_migrate):
        signal.connect(_follow_renames, sender=app, dispatch_uid="dref_django.follow_renames")


def _complete_tables(*, using: str = "default", verbosity: int = 1, stdout: Any = None, **_: Any) -> None:
    if connections[using].vendor == "postgresql":
        from ._repair import complete

        complete(connections[using], verbosity, stdout)


def _follow_renames(
    *, signal: Any, plan: Any = None, using: str = "default", verbosity: int = 1, **kwargs: Any
) -> None:
    if plan is None or "dref_django.refs.declared" not in sys.modules:  # `flush` has no plan
        return
    from dref_django.fields.renames import migrating

    def report(text: str) -> None:
        if verbosity:
            (kwargs.get("stdout") or sys.stdout).write(f"  {text}\n")

    if signal is pre_migrate:
        migrating.before(plan, kwargs["apps"], using, report)
    else:
        migrating.after(plan, using, report, report if verbosity else logging.getLogger("dref_django").warning)
