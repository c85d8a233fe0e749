"""Turns the error with which we reject a commit into one that is also a `DatabaseError`.

Packages that wrap `atomic()` know a failed commit by that class alone. After any other error, django-cacheops would
treat the transaction as open, and never invalidate its cache from this thread again.
"""

from __future__ import annotations

from functools import cache
from typing import Any

from django.db import DatabaseError

from dref_django.exceptions import DRefError


def raise_as_database_error(error: BaseException) -> None:
    """Raises a copy of `error` that is also a `DatabaseError`, if `error` is a `DRefError` that is not one yet."""
    if isinstance(error, DRefError) and not isinstance(error, DatabaseError):
        kind: Any = type(error)
        both = _with_database_error(kind)
        copy = both.__new__(both, *error.args)
        vars(copy).update(vars(error))
        raise copy.with_traceback(error.__traceback__) from error.__cause__


@cache
def _with_database_error(kind: type[DRefError]) -> type[DRefError]:
    """Returns a subclass of `kind` and `DatabaseError`. It cannot be imported, so its errors are pickled as `kind`."""

    def reduce(error: DRefError) -> tuple[object, ...]:
        return kind, error.args, vars(error)

    return type(kind.__name__, (kind, DatabaseError), {"__module__": kind.__module__, "__reduce__": reduce})
