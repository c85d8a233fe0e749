"""Lets the code that inspects, saves or refills a lost store use its values, which `gate.py` refuses to others."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_thread: Final[ContextVar[int | None]] = ContextVar("dref_exempt_thread", default=None)
"""The exempt thread. Not just a flag: the tasks that it starts on the background loop inherit its context for good."""


@contextmanager
def even_if_lost() -> Iterator[None]:
    """Lets this thread use the values of an emptied or replaced store in the `with` block, or a decorated function."""
    with _thread.set(threading.get_ident()):
        yield


def is_exempt() -> bool:
    return _thread.get() == threading.get_ident()
