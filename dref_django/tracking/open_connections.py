"""Puts an execute wrapper on the database connections of all threads, also on those that are open already.

Django lists only the calling thread's connections. So the app notes each one as it connects, from the start.
"""

from collections.abc import Callable
from typing import Any, Final

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from dref_django.core.concurrency.weak_set import SharedWeakSet

_known: Final[SharedWeakSet[BaseDatabaseWrapper]] = SharedWeakSet()
_wrappers: Final[set[Callable[..., Any]]] = set()


def remember() -> None:
    """Records this thread's database connections, and every connection that any thread opens later."""
    connection_created.connect(_note)
    for connection in connections.all(initialized_only=True):
        _note(connection)


def wrap_all(wrapper: Callable[..., Any]) -> None:
    _wrappers.add(wrapper)
    remember()
    for connection in known():
        _note(connection)


def known() -> list[BaseDatabaseWrapper]:
    """Returns the Django database connections of all threads, as far as `remember` has recorded them."""
    return list(_known)


def _note(connection: BaseDatabaseWrapper, **_: object) -> None:
    _known.add(connection)
    for wrapper in tuple(_wrappers):
        if wrapper not in connection.execute_wrappers:
            connection.execute_wrappers.insert(0, wrapper)  # not last: an open `execute_wrapper()` pops that one
