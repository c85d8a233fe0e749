"""Tells whether an exception would discard changes that the caller has made, but not stored yet."""

from contextvars import ContextVar
from typing import Any, Final

from django.conf import settings
from django.db import connections

from . import call_chain

refs_transaction: Final[ContextVar[Any]] = ContextVar("dref_django.transaction", default=None)
"""The innermost `transaction()` block of refs that the caller is in. `refs/unit_of_work.py` sets it."""


def has_unsaved_work() -> bool:
    """Whether the caller is in a `transaction()` of refs or an `edit()`, or manages a database transaction by hand."""
    if refs_transaction.get() is not None or any(block.has_draft for block in call_chain.blocks()):
        return True
    if not settings.configured:
        return False
    opened = [each for each in connections.all(initialized_only=True) if each.connection is not None]
    return any(not each.autocommit and not each.in_atomic_block for each in opened)
