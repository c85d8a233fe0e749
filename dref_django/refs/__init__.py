"""Shared values: refs, counters, and their transactions. Begin with `ref.py`, the class `DRef`."""

from typing import TYPE_CHECKING

from dref_django.core.deprecation import old_names

if not TYPE_CHECKING:
    __getattr__ = old_names(__name__)
