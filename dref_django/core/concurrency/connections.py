"""Closes the database connections of a thread of ours that ends. Django does that only for requests."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper


def close_thread_connections() -> None:
    """Closes this thread's database connections. Call it only at the end of a thread that we have started."""
    close_connections(connections.all(initialized_only=True))


def close_connections(used: Iterable[Any]) -> None:
    for connection in used:
        with suppress(Error):
            if connection.vendor == "sqlite" and connection.is_in_memory_db():
                # Django ignores `close()` here to protect the test database. The main thread's connection keeps that.
                BaseDatabaseWrapper.close(connection)
            else:
                connection.close()
