"""The flusher: brings the columns of mirrored fields up to date with their refs, in batches.

The process that holds the lock `dref.fields.mirror` does it for all. It first subscribes to the names of the mirrored
fields, then compares all rows with their refs, page by page, and from then on writes each change that it is notified
of. After a gap in the notifications it compares again. Each write carries the version of its value, so a flusher that
was killed, or one that was suspended while another took over, never sets a column back. A ref may change before the
transaction that creates its row has ended: such a change is kept until the row is there.

A column follows within `LAG`; half of that is spent waiting for more changes to write together.
"""

from __future__ import annotations

import logging
import time
import weakref
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from django.db import DatabaseError, close_old_connections, connections

from dref_django import backends
from dref_django.core import lifecycle
from dref_django.core.background import BackgroundServices
from dref_django.core.backoff import RETRY
from dref_django.core.commands import Read
from dref_django.core.waker import Waker
from dref_django.exceptions import DRefError, LockLost, LockTimeout
from dref_django.locks.handle import LockHandle
from dref_django.locks.lock import Lock
from dref_django.streams.buffer import Buffer
from dref_django.streams.change import RawChange
from dref_django.streams.hub import get_hub

from .mirror_columns import Columns, Target
from .orphans import databases_of, fields_with_tables

logger = logging.getLogger("dref_django")

LOCK: Final = "dref.fields.mirror"
"""The process that holds this lock flushes."""
LAG: Final = 1.0
"""Seconds within which a column follows its ref, while the flusher and the database keep up."""
TTL: Final = 5.0
"""Seconds of the lock's lease. After a flusher is killed, no process flushes for up to this time."""
ROWLESS_TIME: Final = 600.0
"""Seconds to keep a change whose row does not exist."""
ROWLESS_COUNT: Final = 1000
"""Maximum number of such changes; the oldest are dropped first."""
LATE: Final = 2.0
"""A warning is logged when the lag exceeds the configured lag by this factor."""


class Source(NamedTuple):
    """One field in one database (or several that share their names)."""

    columns: Columns
    databases: list[str]

    @property
    def prefix(self) -> str:
        return self.columns.field.pattern.prefix(self.databases[0])


class Differences(NamedTuple):
    """The updates for one page of rows. Those in `older` apply only if the row still has the version that was read."""

    database: str
    newer: list[Target]
    older: list[tuple[Target, int]]


def mirrored_columns() -> list[Columns]:
    """Returns the mirrored columns of all models of the project."""
    return [field.columns for field in fields_with_tables() if field.columns is not None]


class Flusher:
    """Flushes the mirrored fields whose refs are on the back end `using`.

    - `run()` waits for the lock and flushes until `stop()`; `compare()` brings all rows up to date once.
    - The argument `lag`: seconds within which it flushes; `databases`: only rows of these aliases; `ttl`: of its lock.
    - `flusher.lag`: seconds for which the oldest known change has waited, 0 when nothing waits.
    """

    def __init__(self, using: str, *, lag: float = LAG, databases: list[str] | None = None, ttl: float = TTL) -> None:
        self.using = using
        self.leads = False
        self.flushed = 0
        """Changes that were written so far."""
        self._period = lag / 2
        self._databases = databases
        self._ttl = ttl
        self._waiting_since: float | None = None
        self._rowless: list[RawChange] = []
        """Changes whose row is not there: its transaction may not have ended."""
        self._stopping = Waker()
        _flushers.add(self)

    @property
    def lag(self) -> float:
        since = self._waiting_since
        return 0.0 if since is None else time.monotonic() - since

    @staticmethod
    def lags() -> dict[str, float]:
        """Returns, by back-end alias, the lag of each flusher in this process that leads or cannot write."""
        return {flusher.using: flusher.lag for flusher in list(_flushers) if flusher.leads or flusher.lag}

    # --- the loop -------------------------------------------------------------------------------------------------

    def stop(self) -> None:
        self._stopping.set()

    def run(self) -> None:
        lock = Lock(LOCK, ttl=self._ttl, using=self.using)
        while not self._stopping.is_set():
            try:
                held = lock.acquire(timeout=RETRY)
            except DRefError as error:
                if isinstance(error, LockTimeout):
                    self._waiting_since = None  # another process flushes
                self._stopping.wait(0.05)
                continue
            try:
                self._lead(held)
            except LockLost:
                logger.warning("dref: lost the lock of the mirrored columns; another process keeps them up to date")
            except (DRefError, DatabaseError) as error:
                logger.warning("dref: cannot update mirrored columns, trying again in %g s: %s", RETRY, error)
                self._stopping.wait(RETRY)
            finally:
                self.leads = False
                close_old_connections()
                with suppress(DRefError):  # then the lease expires
                    lock.release(held)

    def _lead(self, held: LockHandle) -> None:
        sources = self.sources()
        notified = Waker()
        buffer = Buffer(False, 1, notified.set)
        backend = backends.get_backend(self.using)
        hub = get_hub(backend)
        try:
            for prefix in {source.prefix for source in sources}:
                hub.add(buffer, prefix=prefix).result(backend.params.timeout)
            notified.clear()
            _drain(buffer)  # drop the snapshot: compare() covers these values, and absent ones too
            self.compare(sources)
            self._waiting_since = None
            self.leads = True
            while not self._stopping.is_set() and not buffer.ended:
                held.check()
                close_old_connections()
                if not notified.wait(self._period) and not self._rowless:
                    continue
                self._waiting_since = time.monotonic()
                self._stopping.wait(self._period)
                notified.clear()
                changes = _drain(buffer)
                held.check()
                self.flush(sources, changes)
                if self.lag > 2 * LATE * self._period:
                    logger.warning("dref: mirrored columns are %.1f s behind their refs", self.lag)
                self._waiting_since = None
        finally:
            hub.remove(buffer)

    # --- its work ---------------------------------------------------------------------------------------------------

    def sources(self) -> list[Source]:
        return [
            Source(columns, databases)
            for columns in mirrored_columns()
            if columns.field.ref_using == self.using
            for databases in databases_of(columns.field, self._databases)
        ]

    def flush(self, sources: list[Source], changes: list[RawChange]) -> None:
        """Writes the changes; a deleted or expired ref gets the default. After a gap, compares all rows instead."""
        newest = {change.name: change for change in (*self._rowless, *changes)}
        if any(change.gap for change in changes):
            self.compare(sources)
            rowless = set(newest)  # compare() does not report missing rows, so assume that all are missing
        else:
            rowless = {name for source in sources for name in self._write(source, newest.values())}
        since = (time.time() - ROWLESS_TIME) * 1e6
        kept = [newest[name] for name in newest if name in rowless]
        self._rowless = [change for change in kept if change.data is not None and change.version > since][
            -ROWLESS_COUNT:
        ]

    def _write(self, source: Source, changes: Iterable[RawChange]) -> list[str]:
        """Returns the names of the refs whose row is not there."""
        pattern, alias = source.columns.field.pattern, source.databases[0]
        names = {pk: change for change in changes if (pk := pattern.pk(change.name, alias)) is not None}
        targets = [Target(pk, change.data, change.version) for pk, change in names.items()]
        absent = set(names)
        for database in source.databases:
            absent &= source.columns.update(database, targets)
        self.flushed += len(targets) - len(absent)
        return [names[pk].name for pk in absent]

    def compare(self, sources: Iterable[Source] | None = None) -> None:
        """Reads the versions of all refs, page by page, and writes the rows that differ."""
        for source in self.sources() if sources is None else sources:
            for database, newer, older in self._differences(source):
                source.columns.update(database, newer)
                source.columns.set_back(database, older)
                self.flushed += len(newer) + len(older)

    def count_behind(self, source: Source) -> int:
        """How many rows do not show their ref's value now; reads all of them, and writes nothing."""
        return sum(len(newer) + len(older) for _, newer, older in self._differences(source))

    def _differences(self, source: Source) -> Iterator[Differences]:
        """Page by page. The row is read before the ref, so the ref's version is normally the newer one.

        It is older after a fail-over has set the ref back, or when the ref has been absent for so long that its version
        is forgotten. Equal versions do not prove that the column is right: it may have been set while another server,
        or an empty one, was configured.
        """
        backend, field = backends.get_backend(self.using), source.columns.field
        for database in source.databases:
            for page in source.columns.pages(database):
                replies = backend.execute([Read(field.pattern.name(pk, database)) for pk, _, _ in page])
                found = Differences(database, [], [])
                for (pk, value, version), reply in zip(page, replies, strict=True):
                    is_older = reply.data is not None and reply.version < version
                    if reply.version > version:
                        found.newer.append(Target(pk, reply.data, reply.version))
                    elif is_older or value != field.decode(reply.data):
                        found.older.append((Target(pk, reply.data, reply.version if is_older else version), version))
                yield found


_flushers: weakref.WeakSet[Flusher] = weakref.WeakSet()
lifecycle.register(lifecycle.Stage.FIELDS, after_fork=_flushers.clear)


def _drain(buffer: Buffer) -> list[RawChange]:
    raws: list[RawChange] = []
    while (raw := buffer.pop()) is not None:
        raws.append(raw)
    return raws


# --- in the background of a process -------------------------------------------------------------------------------

_services = BackgroundServices()


def start_mirrors(*, lag: float = LAG) -> None:
    """Lets this process keep mirrored columns up to date, in a thread per back end, while it holds their lock.

    Call it in `asgi.py` or `wsgi.py`, or run `manage.py dref mirror` instead. A process that is forked afterwards
    starts threads of its own with its first request. Calling it again does nothing.
    """

    def make() -> dict[str, Flusher]:
        used = sorted({columns.field.ref_using for columns in mirrored_columns()})
        # What the threads need is imported before they start: a fork in the midst of an import would leave the import's
        # lock held in the child, for ever.
        for using in used:
            get_hub(backends.get_backend(using))
        connections.all()
        return {f"dref-mirror-{using}": Flusher(using, lag=lag) for using in used}

    _services.start(make)


def stop_mirrors() -> None:
    """Ends the threads of `start_mirrors` soon; another process takes over at once."""
    _services.stop()
