"""Lets a ref behave as its value in Django's templates, which call what is callable."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any, Final, NamedTuple

from dref_django.core.deprecation import compat
from dref_django.exceptions import DRefError

logger = logging.getLogger("dref_django")

takes_refs: Final[ContextVar[bool]] = ContextVar("dref_takes_refs", default=False)
"""Whether a template tag that needs refs themselves is reading its arguments."""


class Called(NamedTuple):
    ref: Any
    value: Any


last_called: Final[ContextVar[Called | None]] = ContextVar("dref_last_called", default=None)
"""The ref that a template has just replaced by its value. `compat/templates.py` reads and resets it."""


@cache
def prepare() -> None:
    """Makes `{{ visits.value }}` work. A process without refs never calls this, and keeps Django's own lookups."""
    compat("templates").install()


@contextmanager
def refs_as_they_are() -> Iterator[None]:
    """Within it, Django's templates do not replace a ref by its value."""
    token = takes_refs.set(True)
    try:
        yield
    finally:
        takes_refs.reset(token)


def value_of(ref: Any) -> Any:
    """Returns a row's loaded value, else the result of `peek`, else None. Also works in a running event loop.

    A page must neither fail nor hang when the back end is down: the first call waits a second at most, and later calls
    return defaults at once.
    """
    try:
        if getattr(ref, "is_loaded", False):
            return ref.loaded
        return ref._run_briefly(ref._peek(in_loop=True))
    except DRefError as error:
        logger.warning("dref: a page shows %r without its value: %s", ref, error)
        return None
