"""Registers what the listening session watches, so that writers announce those increments.

Up to PostgreSQL 18, a NOTIFY wakes every listening session of its database. So a plain increment looks for its keys
(`watch_keys.py`) in the table `dref_watch`, and sends none if nobody has registered one. All other changes are always
announced. If the registry is wrong, only counters are late, until a heartbeat or two have corrected it.

An increment that has found no watcher holds the gate, a shared advisory lock, until its commit. A new watcher
registers, waits up to 0.1 s for the gate, and then reads. An increment that takes nearly as long is always announced.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Final

import psycopg
from psycopg.errors import ReadOnlySqlTransaction

from .address import Address
from .liveness import Query
from .watch_keys import WatchKeys, as_array

logger = logging.getLogger("dref_django")

SLOW: Final = 0.09
"""Seconds from which an increment is announced in any case: a new watcher waits only 0.1 s for its commit."""
SWEEP_EVERY: Final = 10
"""The heartbeats from one removal of ended sessions' keys to the next."""

REGISTERS: Final = "SET dref.registers = on;"
"""Without this setting, `dref_epoch()` registers the session for everything."""
READ_COMMITTED: Final = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED;"
DROP_OTHERS: Final = "DELETE FROM dref_watch WHERE session = {session} AND key <> ALL ('{keys}');"
SWEEP: Final = "SELECT dref_sweep_watches({session});"
WATCH_MORE: Final = "SELECT dref_watch_more({session}, '{keys}')"
AWAIT_INCREMENTS: Final = "SELECT dref_await_increments()"


class Registry:
    """The rows of one listening session in `dref_watch`. All methods run on the background loop.

    `session` is the key of its advisory lock. `watched` returns all names and all prefixes that it watches now.
    """

    def __init__(
        self,
        address: Address,
        space: str,
        session: int,
        query: Query,
        watched: Callable[[], tuple[Iterable[str], Iterable[str]]],
    ) -> None:
        self._address = address
        self._space = space
        self._session = session
        self._query = query
        self._watched = watched
        self._lock = asyncio.Lock()
        self._needed = WatchKeys(space)
        self._registered: set[int] = set()
        self._heartbeats = 0
        self._is_active = False
        """Whether the session registers its own keys. Before `migrate`, it leaves that to `dref_epoch()`."""
        self._has_failed = False

    async def begin(self) -> None:
        """Must run before the session's first `dref_epoch()`."""
        if self._address.has_watches:
            await self._query(REGISTERS)
            self._is_active = True

    async def add(self, names: Iterable[str], prefixes: Iterable[str]) -> None:
        """Registers more names and prefixes. Each increment of them is then announced, or visible to the next read."""
        async with self._lock:
            self._needed.add(names, prefixes)
            if self._is_active and (keys := self._needed.keys - self._registered):
                await self._register(keys, WATCH_MORE)

    async def renew(self) -> None:
        """States all keys again, at each heartbeat. That drops old keys, and restores lost ones."""
        async with self._lock:
            if not (self._is_active or self._address.has_watches):
                return
            is_sweep_due = self._heartbeats % SWEEP_EVERY == 0
            self._heartbeats += 1
            self._needed = WatchKeys(self._space)
            self._needed.add(*self._watched())
            if not (self._needed.keys or self._registered or is_sweep_due):
                return
            self._is_active = True
            self._registered = set()
            sweep = SWEEP if is_sweep_due else ""
            await self._register(self._needed.keys, REGISTERS + DROP_OTHERS + sweep + WATCH_MORE)

    async def _register(self, keys: set[int], script: str) -> None:
        """Runs a script that ends with WATCH_MORE. After an error, the next subscription or heartbeat tries again."""
        try:
            (is_settled,) = await self._query(
                READ_COMMITTED + script.format(session=self._session, keys=as_array(keys))
            )
            if not is_settled:
                await self._query(AWAIT_INCREMENTS)
        except psycopg.Error as error:
            if error.diag.severity_nonlocalized != "ERROR":  # the session has ended
                raise
            if not self._has_failed and not isinstance(error, ReadOnlySqlTransaction):  # the heartbeat reports that
                logger.warning(
                    "dref: this process could not register what it watches, so increments can reach it a heartbeat "
                    "late. It keeps trying. If this lasts, run 'manage.py dref doctor'. PostgreSQL said: %s",
                    error.diag.message_primary,
                )
            self._has_failed = True
        else:
            self._registered |= keys
            self._has_failed = False
