"""Finds out whether a connection keeps its server session, when a proxy or pooler reports a made-up process id.

A proxy or a pooler in session mode does, a pooler in transaction mode does not. A wrong "yes" would let two processes
hold one lock, so it needs proof: only a client with a session of its own receives a notification while it is idle.
"""

import secrets
import time
from typing import Final

from .deadlines import Connection

ROUNDS: Final = 3


def keeps_session(connection: Connection, other: Connection) -> bool:
    """Whether `connection` keeps one server session to itself. `other` is a second connection to the same address."""
    own = _process_id(connection)
    for _ in range(ROUNDS):  # this nearly always finds a shared session, and leaves nothing behind on it
        if _process_id(other) == own or _process_id(connection) != own or _process_id(connection) != own:
            return False
    channel = f"dref_probe_{secrets.token_hex(8)}"
    connection.execute(f"LISTEN {channel}", prepare=False)
    other.execute(f"NOTIFY {channel}", prepare=False)
    heard = list(connection.notifies(timeout=(connection.deadline - time.monotonic()) / 2, stop_after=1))
    connection.execute(f"UNLISTEN {channel}", prepare=False)
    return bool(heard)


def _process_id(connection: Connection) -> object:
    return connection.execute("SELECT pg_backend_pid()", prepare=False).fetchone()
