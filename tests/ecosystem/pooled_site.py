"""Requests that hold every connection of the engine's pool while they use the postgres backend."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from django.db import connection, transaction

from dref_django import Counter, Unavailable, join_transaction, lock, watch
from tests.support.patience import PATIENCE

REQUESTS = 8


def main(together):
    """`together` requests at a time have a connection before any of them increments."""
    connected = threading.Barrier(together, timeout=PATIENCE)
    plays = Counter("plays")

    def request(_):
        try:
            connection.ensure_connection()
            connected.wait()
            with lock("plays", timeout=PATIENCE), transaction.atomic():
                return plays.increment()
        finally:
            connection.close()

    # The listener connects before the site does, and in another thread.
    with watch("plays*", timeout=PATIENCE) as changes, ThreadPoolExecutor(REQUESTS if together > 1 else 1) as threads:
        assert sorted(threads.map(request, range(REQUESTS))) == list(range(1, REQUESTS + 1))
        assert any(change.value == REQUESTS for change in changes)
    join(plays)


def join(plays):
    """Increments on the pool's connections, one of which the server ends."""
    with transaction.atomic(), join_transaction():
        plays.increment()
    with pytest.raises(Unavailable, match="was lost"), transaction.atomic(), join_transaction():
        increment_without_session(plays)
    connection.close()
    with transaction.atomic(), join_transaction():
        assert plays.increment() == REQUESTS + 2


def increment_without_session(plays):
    with closing(connection.copy()) as other, other.cursor() as cursor:
        cursor.execute("SELECT pg_terminate_backend(%s, 60000)", [connection.connection.info.backend_pid])
    plays.increment()
