"""Reads a snapshot of all entries, in a REPEATABLE READ transaction on a connection of its own. It locks no row."""

import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, Final

import psycopg

from dref_django.backends.contents import Contents, all_rows
from dref_django.core.commands import Command, Reply

from .connections import Prepared, open_connection
from .statements import Rows, requests
lazy from .backend import PostgresBackend

BEGIN: Final = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"
NO_IDLE_LIMIT: Final = "SET LOCAL idle_in_transaction_session_timeout = 0"
"""Turns off the idle timeout, because the transaction is idle while the reader writes the scanned rows elsewhere."""
NO_SORT: Final = "SET LOCAL enable_sort = off"
"""Tells the planner to avoid sorting. Without fresh statistics, as after a restore, it would sort the rest of the table
for each scan request."""
NOW: Final = "SELECT dref_now($1::bigint)"


@contextmanager
def read_contents(backend: PostgresBackend) -> Iterator[Contents]:
    timeout = backend.params.timeout

    def query(sql: str, params: Sequence[Any]) -> Rows:
        connection.deadline = time.monotonic() + timeout
        return connection.wait(prepared.execute(sql, params))

    def execute(commands: Sequence[Command]) -> list[Reply]:
        (request,) = requests(backend.params.key_prefix, commands, now)
        return request.read(query(request.sql, request.params))[0]

    try:
        connection, _ = open_connection(backend.address, timeout, time.monotonic() + timeout)
        with closing(connection):
            connection.execute(f"{BEGIN}; {NO_IDLE_LIMIT}; {NO_SORT}", prepare=False)
            prepared = Prepared(connection)
            ((now,),) = query(NOW, (backend.clock.now(),))
            yield Contents(now, all_rows(execute), is_one_moment=True)
    except psycopg.Error as error:
        raise backend.unreachable("the server", error) from error
