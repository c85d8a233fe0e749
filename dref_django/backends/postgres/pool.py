"""The connections of one process: a small pool for all threads and event loops, which shrinks when it is idle.

psycopg_pool is not used: its asynchronous pool belongs to one loop, while `async_to_sync` makes a loop per call, and
its synchronous one costs each operation more processor time (docs/internals/benchmarks.md).

An exception may interrupt a caller at any bytecode (Celery's `soft_time_limit`). So only `give` returns a connection,
after all replies were read; every other path discards it. A lost `Place` is free again once it is garbage collected.
"""

from __future__ import annotations

import os
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import psycopg
from psycopg.pq import TransactionStatus

from dref_django.backends.retry import NotSent
from dref_django.core.chance import chance
from dref_django.core.waker import Waker

from .address import Address
from .blocked_rows import Attempts
from .connections import HIGH_USAGE, SHARE_IN_USE, aopen_connection, open_connection
from .deadlines import AsyncConnection, Connection
from .engine import is_connecting
from .place import Kind, Place
from .refusals import Refusals, is_still_good
from .statements import Rows

DEFAULT_SIZE: Final = 4
IDLE: Final = 10.0
"""Seconds after which a connection that nobody uses is closed."""
LOW_USAGE: Final = 0.4
"""A pool may grow by one while at most this fraction of the allowed connections is in use: Django may need as many."""
USAGE_CHECK_INTERVAL: Final = 0.2
"""Seconds between two queries of that fraction. Jitter keeps processes from all querying at once during a burst."""
STUCK: Final = 0.5
"""Seconds without a free connection after which the pool opens one more, however full the server is. The busy
connections may be waiting for locked rows, or for replies that never come."""
SILENT: Final = 2.0
"""Replaces `STUCK` while a connection is being opened: a busy server connects slowly and must not get more attempts."""
RECHECK: Final = 0.25
"""Seconds after which a waiter checks again for a free place, in case a wake-up was lost."""
OVERTAKING: Final = 0.01
"""Seconds for which a waiter lets new callers take an idle connection first. In strict order every statement would cost
a switch of threads (a lock convoy); without a bound a waiter could starve. Go's `sync.Mutex` does the same."""


class _Waiter(Waker):
    """A caller that waits for a place until `deadline`."""

    def __init__(self, deadline: float) -> None:
        super().__init__()
        self.deadline = deadline
        self.overtaken_until = time.monotonic() + OVERTAKING


class Pool:
    """`take` and `atake` lend a place. Return it with `give` if its connection is healthy, else with `drop`."""

    def __init__(self, address: Address, size: int, timeout: float, request_maintenance: Callable[[], None]) -> None:
        """`request_maintenance` must lead to calls of `adapt` and `close_idle`, on another thread."""
        self.size = size
        self._address = address
        self._timeout = timeout
        self._request_maintenance = request_maintenance
        self._start_anew()

    def _start_anew(self) -> None:
        self._mutex = threading.Lock()
        self._idle: list[Place] = []
        """Last in, first out, so that surplus connections stay idle and can be closed."""
        self._places: weakref.WeakSet[Place] = weakref.WeakSet()
        """All places that are idle, in use, or being opened. Changed under the mutex only."""
        self._queue: deque[weakref.ref[_Waiter]] = deque()
        self._allowed = 1
        """The current limit of connections per kind (sync, async). `size` limits both kinds together."""
        self._is_short = False
        """Whether a caller found no free connection since `adapt` last queried the server."""
        self._next_usage_check = 0.0
        self._moved_at = 0.0
        """When a connection was taken or given back last."""
        self._closed_at = 0.0
        self._refusals = Refusals()

    # --- taking and giving --------------------------------------------------------------------------------------

    def take(self, deadline: float, *, reserve: int = 0) -> Place:
        """Raises NotSent if no place is free in time, or Unusable. `reserve`: extra places allowed beyond `size`."""
        place = self._find(Connection, None, reserve)
        if place is None:
            reserve += is_connecting()  # a receiver of `connection_created` must not wait for its own caller
            with self._waiting(deadline) as waiter:
                while (place := self._find(Connection, waiter, reserve)) is None:
                    waiter.wait(self._until_recheck(deadline))
                    waiter.clear()
        if place.used and self._is_current(place):
            return place
        return self._open(place, deadline)

    async def atake(self, deadline: float, *, reserve: int = 0) -> Place:
        """`take` on the running loop."""
        place = self._find(AsyncConnection, None, reserve)
        if place is None:
            with self._waiting(deadline) as waiter:
                while (place := self._find(AsyncConnection, waiter, reserve)) is None:
                    await waiter.await_(self._until_recheck(deadline))
                    waiter.clear()
        if place.used and self._is_current(place):
            return place
        return await self._aopen(place, deadline)

    def give(self, place: Place) -> None:
        """Returns a healthy connection to the pool."""
        if place.connection.pgconn.transaction_status != TransactionStatus.IDLE or place.used < self._closed_at:
            self.drop(place)
            return
        place.used = self._moved_at = time.monotonic()
        place.is_blocked = False
        with self._mutex:
            self._idle.append(place)
        if self._queue:
            self._wake_first()

    def drop(self, place: Place) -> None:
        """Closes a connection; another may be opened in its place."""
        place.close()
        with self._mutex:
            self._places.discard(place)
        self._wake_first()

    def execute(
        self, sql: str, params: tuple[Any, ...], deadline: float, *, reserve: int = 0, attempts: Attempts | None = None
    ) -> Rows:
        """The rows of one statement. Raises psycopg.Error when it failed, NotSent when it was not sent.

        `attempts` limits its wait for a locked row.
        """
        place = self.take(deadline, reserve=reserve)
        try:
            rows: Rows = self._run(place, sql, params, deadline, attempts)
        except BaseException as error:
            self._after_failure(place, error)
            raise
        self.give(place)
        return rows

    async def aexecute(
        self, sql: str, params: tuple[Any, ...], deadline: float, *, reserve: int = 0, attempts: Attempts | None = None
    ) -> Rows:
        """`execute` on the running loop."""
        place = await self.atake(deadline, reserve=reserve)
        try:
            rows: Rows = await self._run(place, sql, params, deadline, attempts)
        except BaseException as error:
            self._after_failure(place, error)
            raise
        self.give(place)
        return rows

    def _run(self, place: Place, sql: str, params: tuple[Any, ...], deadline: float, attempts: Attempts | None) -> Any:
        if attempts is not None:
            sql, params = attempts.limited(sql, params)
            if attempts.is_long:
                place.is_blocked = True
                self._wake_first()
        place.connection.deadline = deadline
        return place.connection.wait(place.statements.execute(sql, params))

    def _after_failure(self, place: Place, error: BaseException) -> None:
        if is_still_good(error, age=time.monotonic() - place.opened):
            self.give(place)
            return
        self.drop(place)
        if isinstance(error, psycopg.errors.ReadOnlySqlTransaction):
            self.close()  # a fail-over: the other connections would stay with the old primary

    def _find(self, kind: Kind, waiter: _Waiter | None, reserve: int) -> Place | None:
        """Returns an idle or new place of this kind. If the caller must wait, queues `waiter` and returns None."""
        with self._mutex:
            first = self._first()
            if (
                first is None
                or first is waiter
                or (waiter is None and time.monotonic() < first.overtaken_until)
                or (reserve and not self._idle)  # nobody waits for the reserve
            ):
                place = self._free_place(kind, reserve)
                if place is not None:
                    if first is not None and first is waiter:
                        self._queue.popleft()
                    return place
            if waiter is not None and not any(each() is waiter for each in self._queue):
                self._queue.append(weakref.ref(waiter))
            return None

    def _free_place(self, kind: Kind, reserve: int) -> Place | None:
        now = time.monotonic()
        for place in reversed(self._idle):
            if place.kind is kind:
                self._moved_at = now
                self._idle.remove(place)
                return place
        ours = [place for place in self._places if place.kind is kind and not place.is_blocked]
        is_stuck = now - self._moved_at > (STUCK if all(place.is_open() for place in ours) else SILENT)
        if len(ours) >= self._allowed + reserve and not is_stuck:
            if not self._is_short and self._allowed < self.size:
                self._is_short = True
                self._request_maintenance()
            return None
        if len(self._places) >= self.size + reserve:
            if not self._idle:
                return None
            other = self._idle.pop(0)
            self._places.discard(other)
            other.close()
        place = Place(kind)
        self._places.add(place)
        self._moved_at = now
        return place

    @contextmanager
    def _waiting(self, deadline: float) -> Iterator[_Waiter]:
        waiter = _Waiter(deadline)
        try:
            yield waiter
        finally:
            waiter.deadline = 0.0  # a traceback may keep the waiter alive, and it must not block the queue
            self._wake_first()  # there may be room for more

    def _first(self) -> _Waiter | None:
        """The first waiter in the queue that has not given up."""
        while self._queue:
            waiter = self._queue[0]()
            if waiter is not None and time.monotonic() < waiter.deadline:
                return waiter
            self._queue.popleft()
        return None

    def _wake_first(self) -> None:
        with self._mutex:
            first = self._first()
        if first is not None:
            first.set()

    def _until_recheck(self, deadline: float) -> float:
        left = deadline - time.monotonic()
        if left <= 0:
            raise NotSent(f"all {len(self._places)} connections of the pool were in use (OPTIONS['POOL_SIZE'])")
        return min(left, RECHECK)

    # --- opening ------------------------------------------------------------------------------------------------

    def _key(self) -> tuple[object, ...]:
        """Changes when the alias points elsewhere: connections made for another key are of no use."""
        settings = self._address.found or self._address.settings()
        return settings["NAME"], settings["HOST"], settings["PORT"], settings["USER"]

    def _is_current(self, place: Place) -> bool:
        return place.key == self._key() and place.is_usable()

    def _open(self, place: Place, deadline: float) -> Place:
        with self._opening(place) as key:
            connection, _ = open_connection(self._address, self._timeout, deadline)
            place.fill(connection, key)
        return place

    async def _aopen(self, place: Place, deadline: float) -> Place:
        with self._opening(place) as key:
            connection, _ = await aopen_connection(self._address, self._timeout, deadline)
            place.fill(connection, key)
        return place

    @contextmanager
    def _opening(self, place: Place) -> Iterator[tuple[object, ...]]:
        """Wraps the opening of a new connection for the place, and yields its key. Drops the place on failure."""
        place.close()
        began = time.monotonic()
        try:
            with self._refusals.connecting():
                yield self._key()
        except BaseException as error:
            self.drop(place)
            if isinstance(error, psycopg.Error):
                raise NotSent(str(error).strip()) from error
            raise
        place.opened = self._moved_at = time.monotonic()
        place.used = -1.0 if is_connecting() else began  # one that no receiver has set up is used once
        self._request_maintenance()

    # --- the whole pool -----------------------------------------------------------------------------------------

    def is_empty(self) -> bool:
        return not self._places

    def adapt(self) -> None:
        """Adapts the limit to the server's free capacity, after a shortage and while several connections are open."""
        now, is_short = time.monotonic(), self._is_short
        if not is_short and len(self._places) < 2:
            self._allowed = 1
            return
        if now < self._next_usage_check or not self._places:
            return
        self._is_short, self._next_usage_check = False, now + USAGE_CHECK_INTERVAL * chance.uniform(0.5, 2)
        try:
            share = self.execute(SHARE_IN_USE, (), now + STUCK)[0][0]
        except NotSent:
            return  # all connections are busy, or the server is unreachable
        if share >= HIGH_USAGE:
            self._allowed = 1
            self.close_idle(0)
        elif is_short and share <= LOW_USAGE:
            self._allowed = min(self.size, self._allowed + 1)
            self._wake_first()

    def close_idle(self, idle: float | None = None) -> None:
        """Closes connections that were unused for `idle` seconds, by default `IDLE`."""
        before = time.monotonic() - (IDLE if idle is None else idle)
        with self._mutex:
            unused = [place for place in self._idle if place.used <= before]
            self._idle = [place for place in self._idle if place.used > before]
            for place in unused:
                self._places.discard(place)
        for place in unused:
            place.close()

    def close(self) -> None:
        """Closes idle connections now, and busy connections when they are returned."""
        self._closed_at = time.monotonic()
        self.close_idle(0)

    def forget(self) -> None:
        """In a forked child: closes the descriptors without sending anything, as the parent still uses the sessions."""
        places = list(self._places)
        self._start_anew()
        for place in places:
            if place.is_open():
                with suppress(OSError, psycopg.Error):
                    os.close(place.connection.fileno())
