"""Keeps django-reversion from resetting the refs of an existing row when it reverts to a version.

That package loads and saves a version exactly as `loaddata` does a fixture, and has no hook to tell the two apart.
"""

from contextvars import ContextVar
from typing import Any, Final

from django.apps import apps
from django.db import models

from dref_django.core.patches import patch
from dref_django.fields import row_state

_is_reverting: Final = ContextVar("dref_is_reverting", default=False)


def ref_field_added() -> None:
    if apps.is_installed("reversion"):
        apps.lazy_model_operation(lambda model: patch(model, "revert", _noting_revert), ("reversion", "version"))


def _noting_revert(original: Any) -> Any:
    def revert(*args: Any, **kwargs: Any) -> Any:
        with _is_reverting.set(True):
            return original(*args, **kwargs)

    return revert


def before_raw_save(row: models.Model, using: str) -> None:
    """Removes assigned ref values from an existing row while django-reversion reverts it.

    A deleted row that is recovered keeps the values that django-reversion has saved, since its refs are gone.
    """
    staged = row_state.pending(row, row_state.Staged)
    if staged and _is_reverting.get() and type(row)._base_manager.using(using).filter(pk=row.pk).exists():
        for name, _ in staged:
            row_state.drop(row, name)
