"""Closes connections before Django creates, clones or drops a database, as the test runner does.

Django opens a special connection (`NO_DB_ALIAS`) for that, so its signal `connection_created` gives notice in time.
"""

import time
import weakref
from typing import Final

from django.db.backends.base.base import NO_DB_ALIAS, BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from dref_django.backends.base import Backend
from dref_django.core.concurrency.weak_set import SharedWeakSet

LONGEST_CHANGE: Final = 60.0
"""Seconds after which an open `NO_DB_ALIAS` connection counts as leaked and is ignored."""

CHECK: Final = 0.05
"""Seconds between two checks whether Django is still creating, cloning or dropping: it signals only the start."""


_backends: SharedWeakSet[Backend] = SharedWeakSet()
_changes: list[tuple[weakref.ref[BaseDatabaseWrapper], float]] = []
"""Django's `NO_DB_ALIAS` connections, each with its expiry. Replaced, never mutated, because any thread may read it."""


def close_before(backend: Backend) -> None:
    """Has `backend.close()` called before Django creates, clones or drops a database. Keeps only a weak reference."""
    _backends.add(backend)


def goes_on() -> bool:
    """Whether this process is creating, cloning or dropping a database now. Reconnecting would block that."""
    return any(map(_is_open, _changes))


def _is_open(change: tuple[weakref.ref[BaseDatabaseWrapper], float]) -> bool:
    wrapper = change[0]()
    return wrapper is not None and wrapper.connection is not None and time.monotonic() < change[1]


def _close_backends(*, connection: BaseDatabaseWrapper, **_: object) -> None:
    global _changes
    if connection.alias == NO_DB_ALIAS:
        _changes = [*filter(_is_open, _changes), (weakref.ref(connection), time.monotonic() + LONGEST_CHANGE)]
        for backend in list(_backends):
            backend.close()


connection_created.connect(_close_backends, dispatch_uid="dref_django.postgres.create_and_drop")
