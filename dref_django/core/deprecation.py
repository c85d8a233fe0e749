"""Connects the main code to `dref_django.compat`, which holds the spellings of earlier releases.

That package uses all others, so its modules are imported by name, when a program uses an old spelling.
"""

from __future__ import annotations

import inspect
import warnings
from collections.abc import Callable
from importlib import import_module
from typing import Any, Final

_NOT_THE_CALLER: Final = ("dref_django.", "django.utils.module_loading.", "importlib.", "_pytest.assertion.")


def warn_deprecated(old: str, new: str) -> None:
    """Issues a `DeprecationWarning` for the line of the project that has used `old`."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and f"{frame.f_globals.get('__name__')}.".startswith(_NOT_THE_CALLER):
        level += "importlib._bootstrap" not in frame.f_code.co_filename  # warn() does not count these frames
        frame = frame.f_back
    warnings.warn(f"{old} is deprecated; use {new}.", DeprecationWarning, stacklevel=level)


def compat(module: str) -> Any:
    """Imports and returns the module `dref_django.compat.<module>`."""
    return import_module(f"dref_django.compat.{module}")


def old_names(module: str) -> Callable[[str], Any]:
    """Returns a module-level `__getattr__` that provides the names that `module` had in earlier releases."""
    return lambda name: compat("modules").old_name(module, name)


class OldMember:
    """A descriptor for an old method or property. It forwards access to the same name in `compat/members.py`."""

    def __set_name__(self, owner: type[Any], name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type[Any] | None = None) -> Any:
        return getattr(compat("members"), self._name).__get__(instance, owner)
