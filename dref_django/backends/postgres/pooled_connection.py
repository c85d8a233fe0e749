"""What the pool knows about one of its connections."""

import time

import psycopg

from dref_django.core.process.posix import input_probe

from .connections import Prepared
from .deadlines import AsyncConnection, Connection


class Place:
    """A container for one connection of the pool, with its usage state. It is empty until the connection is opened."""

    connection: Connection
    aconnection: AsyncConnection
    """The same session as `connection`, for tasks. The two differ only in how they wait."""
    statements: Prepared
    key: tuple[object, ...]
    used = lent = opened = 0.0
    is_direct = False
    """Whether the connection reaches the server without a pooler."""
    is_blocked = False
    """Whether it waits for a row that another transaction holds. The pool may open another meanwhile."""
    is_out_of_turn = False
    """Whether the background loop has taken it ahead of the queue, regardless of the pool's limit."""
    is_housekeeping = False
    """Whether its latest use was work that no caller waits for."""

    def __init__(self) -> None:
        self.created = time.monotonic()

    def fill(self, connection: Connection | AsyncConnection, key: tuple[object, ...]) -> None:
        self.connection = Connection(connection.pgconn)
        self.aconnection = AsyncConnection(connection.pgconn)
        self.statements = Prepared(connection)
        self.key = key
        self._has_input = input_probe(connection.fileno())

    def is_open(self) -> bool:
        return hasattr(self, "connection")

    def is_usable(self) -> bool:
        """Whether this idle connection is still open. Reads any pending input, which may be the server's disconnect."""
        if not self._has_input():
            return True
        try:
            self.connection.pgconn.consume_input()
        except psycopg.Error:
            return False
        return not self._has_input() and not self.connection.closed

    def close(self) -> None:
        if self.is_open():
            self.connection.pgconn.finish()
