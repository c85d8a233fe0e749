"""Executes a batch of commands on a connection that the test controls."""

import psycopg

from dref_django.backends.postgres.statements import LeaseSession, requests
from dref_django.core.commands import LEASE_COMMANDS

NOW = 2**52  # later than the true clock, so that no garbage collection interferes
TTL = 60_000_000
NO_SESSION = LeaseSession(0, "node/", "channel")


def execute(connection, space, commands, session=NO_SESSION, now=NOW):
    """As the backend does, but in the connection's transaction, and without a limit on the wait for a row."""
    for request in requests(space, commands, now, session if isinstance(commands[0], LEASE_COMMANDS) else None):
        if rows := psycopg.RawCursor(connection).execute(request.sql, request.params).fetchall():
            break
    return request.read(rows)[0]
