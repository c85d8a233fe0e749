"""Detects that a backend's store has lost values. Without this, lost values would silently read as defaults.

A store gets a random id at its first use, and a *tally*: a counter that is incremented while values change. The
project's database records both. Begin with `guard.py`, with which each process compares them in the background.
"""

from typing import TYPE_CHECKING

from dref_django.core.lazy_names import lazy_names

if not TYPE_CHECKING:
    __getattr__, __dir__ = lazy_names(globals(), {})
