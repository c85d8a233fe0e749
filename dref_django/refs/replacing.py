"""Warns of `Config.seats = 12`, which replaces the ref in one process and stores nothing.

It is only a warning, since tests and programs may mean to replace the attribute.
"""

from __future__ import annotations

import sys
import warnings
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any


class ClassAttribute:
    """A ref as the attribute of a class. It has no `__get__`, so reading the attribute costs nothing."""

    def __set_name__(self, owner: type[Any], attribute: str) -> None:
        # Python tells nobody of an assignment to a class. But the replaced ref is freed, unless something else has it.
        finalizer = weakref.finalize(self, _check_class, weakref.ref(owner), attribute)
        finalizer.atexit = False

    def _assign(self, instance: object, value: object) -> None:
        attribute = self._attribute_of(instance)
        _warn_if_value(type(instance), attribute, value, stacklevel=3)
        instance.__dict__[attribute] = value

    def _unassign(self, instance: object) -> None:
        attribute = self._attribute_of(instance)
        if attribute not in instance.__dict__:
            raise AttributeError(attribute)
        del instance.__dict__[attribute]

    def _attribute_of(self, instance: object) -> str:
        return next(name for owner in type(instance).__mro__ for name, found in vars(owner).items() if found is self)

    def _unless_for_enum(self, method: Callable[..., None]) -> Callable[..., None]:
        """Hides the method from the module `enum`, which makes no member of what has a `__set__`."""
        if sys._getframe(2).f_globals.get("__name__") == "enum":
            raise AttributeError(method.__name__)
        return method

    if not TYPE_CHECKING:  # so that type checkers report the assignment
        __set__ = property(lambda self: self._unless_for_enum(self._assign))
        __delete__ = property(lambda self: self._unless_for_enum(self._unassign))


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
