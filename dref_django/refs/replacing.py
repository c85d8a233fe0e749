"""Warns of `Config.seats = 12`, which replaces the ref in one process and stores nothing.

It is only a warning, since tests and programs may mean to replace the attribute.
"""

import warnings
import weakref
from typing import Any


class ClassAttribute:
    """A mixin that warns if an assignment to a class attribute has replaced a ref. It warns when that ref is freed."""

    def __set_name__(self, owner: type[Any], attribute: str) -> None:
        # Python has no hook for assigning to a class attribute. But the replaced ref is freed, unless still in use.
        finalizer = weakref.finalize(self, _check_class, weakref.ref(owner), attribute)
        finalizer.atexit = False


def _check_class(reference: weakref.ref[type[Any]], attribute: str) -> None:
    if (owner := reference()) is not None:
        _warn_if_value(owner, attribute, vars(owner).get(attribute), stacklevel=4)


def _warn_if_value(owner: type[Any], attribute: str, value: object, stacklevel: int) -> None:
    if value is not None and not callable(value):  # refs and mocks are callable
        path = f"{owner.__name__}.{attribute}"
        warnings.warn(
            f"This assignment replaces the ref {path} in this process only, and stores nothing. Write {path}.set(...).",
            RuntimeWarning,
            stacklevel=stacklevel,
        )
