"""The hub: one per back end and process. Everything that watches refs goes through it.

    feed -> notification -> near cache, if it continues what is known -> RawChange -> every reader
                         -> otherwise the name is read again (`resync.py`)

All state belongs to the background loop; other threads enter through `call_soon_threadsafe`. The one exception is
`CacheEntry.near`, which `peek` reads from any thread, and a writer may move forward (`note`).
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from enum import StrEnum
from functools import partial
from typing import Final

from dref_django.backends.base import Backend
from dref_django.backends.identity import store_id
from dref_django.core import event_loop
from dref_django.core.commands import Notice, Read, Wake
from dref_django.core.concurrency.backoff import RETRY
from dref_django.core.concurrency.futures import Future
from dref_django.core.concurrency.supervisor import Supervisor
from dref_django.core.concurrency.waker import Waker
from dref_django.core.names import is_covered
from dref_django.core.process import lifecycle
from dref_django.exceptions import DRefError

from .cache_entry import CacheEntry, NearValue, Recheck
from .change import Reader
from .resync import Resync
from .subscriptions import FeedSubscriptions, Topic, listen

logger = logging.getLogger("dref_django")

NEAR_LIMIT: Final = 10_000
"""Names that stay in the near cache only because of `peek`; the oldest are dropped first."""
RECENT: Final = 1.0
"""Seconds for which the answer to a `probe` shows that the server is there."""


class FeedStatus(StrEnum):
    READY = "READY"
    """All copies are up to date, and changes arrive."""
    STALE = "STALE"
    """The listener is disconnected or catching up: copies may be old."""


status_callbacks: Final[list[Callable[[str, FeedStatus], object]]] = []
"""Called with the alias of a back end and its new status, on the event loop, so they must not block."""


class Hub:
    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.status = FeedStatus.STALE
        self.on_other_wake: Callable[[str, str], None] | None = None
        """Called with (lease, owner) for a wake-up that has no waiter here, as when an operator breaks the lease."""
        self._resync = Resync(backend, self._on_settled)
        self._cache = self._resync.cache
        self.note = self._cache.note
        self.entries = self._cache.entries
        """What is watched, by name."""
        self.prefixes = self._cache.prefixes
        self._entries_of: dict[Reader, list[CacheEntry]] = {}
        self._prefixes_of: dict[Reader, list[str]] = {}
        self._wakers: dict[str, Waker] = {}
        self._peeked: OrderedDict[str, None] = OrderedDict()  # a dict gets slower at removing its first items
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._closed = False
        self._down_since = 0.0
        self.trouble = ""
        """Why the listener is disconnected; "" while it is connected or was never needed."""
        self.reconnects = 0
        self._unreachable: set[object] = set()
        """The shards for whose unread values `peek` returns the default at once. Reset when the back end responds."""
        self._probed_at: dict[object, float] = {}
        """By shard: when it has last answered a `probe`."""
        backend.clock.on_move(self._wake_all)

    @property
    def listens(self) -> bool:
        """Whether the hub has started. The first watcher or lock waiter starts it."""
        return self._loop is not None

    @property
    def is_unreachable(self) -> bool:
        return bool(self._unreachable)

    @property
    def gaps(self) -> int:
        """How many gaps were reported to readers."""
        return self._cache.gaps

    # --- from any thread ----------------------------------------------------------------------------------------

    def start(self) -> asyncio.AbstractEventLoop:
        """Starts listening unless it does already. Does not wait."""
        if self._loop is None:
            loop = event_loop.get_loop()
            loop.call_soon_threadsafe(self._begin)  # runs twice if two threads race here
            self._loop = loop
        return self._loop

    def add(self, reader: Reader, *, name: str | None = None, prefix: str = "") -> Future[None]:
        """Subscribes a reader to one name, or to all names with a prefix. Done when it has received its snapshot.

        If the reader is removed or the hub closed before that, it is done without a snapshot.
        """
        loop = self.start()
        if name is None:
            loop.call_soon_threadsafe(self._join_prefix, reader, prefix)
            return event_loop.submit(self._send_prefix_snapshot(reader, prefix))
        loop.call_soon_threadsafe(self._join_name, reader, name)
        return event_loop.submit(self._ready(name))

    def catch_up(self, name: str) -> Future[None] | None:
        """Done when a snapshot is as new as what this process has read or written. Returns None if it is already."""
        entry = self.entries.get(name)
        near = None if entry is None else entry.near
        if entry is None or near is None or near.version <= entry.version:
            return None
        return event_loop.submit(self._catch_up(entry, near.version))

    def subscribed(self, prefix: str) -> Future[None]:
        """After `add`: done when the feed is subscribed to the prefix, so that reading its snapshot begins."""
        return event_loop.submit(self._subscribed(prefix))

    def remove(self, reader: Reader) -> None:
        """Ends a reader's subscriptions. Changes that are under way may still reach it."""
        if self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._remove, reader)

    def keep_near(self, name: str) -> Future[None]:
        """Watches a name for `peek`. Done when its value is known."""
        self.start().call_soon_threadsafe(self._join_near, name)
        return event_loop.submit(self._ready(name))

    def copy_of(self, name: str) -> NearValue | None:
        """Returns the cached value for `peek`, or None. Starts watching the name if it is not watched yet."""
        entry = self.entries.get(name)
        if entry is None:
            self.start().call_soon_threadsafe(self._join_near, name)
            return None
        return entry.near

    def has_given_up(self, name: str) -> bool:
        return self.is_unreachable and not self._unreachable.isdisjoint((None, self.backend.shard(name)))

    def give_up(self, name: str, error: DRefError) -> None:
        """Records that a read for `peek` failed. Until the back end responds, `peek` does not wait for that shard."""
        if not self.has_given_up(name):
            self._unreachable.add(self.backend.shard(name))
            alias = self.backend.params.alias
            extra = {"dref_event": "unreachable", "dref_alias": alias}
            text = "dref: back end %r cannot be reached; peek() returns defaults for what was never read: %s"
            logger.warning(text, alias, error, extra=extra)

    def probe(self, name: str | None) -> Future[None] | None:
        """Asks the server of a name (None: any server) whether it is there. Returns None if it has just answered."""
        name = name or store_id.ID
        if time.monotonic() - self._probed_at.get(self.backend.shard(name), -math.inf) < RECENT:
            return None
        return event_loop.submit(self._probe(name))

    def expect_wake(self, owner: str) -> Waker:
        """A waker for `owner`, who waits for a lease. Call `forget_wake` afterwards."""
        waker = self._wakers[owner] = Waker()  # before the start, so that `up` finds it
        self.start()
        return waker

    def forget_wake(self, owner: str) -> None:
        self._wakers.pop(owner, None)

    def refresh(self, moved: bool) -> None:
        """Reads all watched values again. `moved`: from another store, so older versions count, too."""
        if self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(lambda: self._resync.recheck_all(missed=True, moved=moved))

    def close(self) -> None:
        """Ends all readers and stops listening."""
        self._closed = True
        if self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._end)

    # --- on the loop: readers ------------------------------------------------------------------------------------

    def _begin(self) -> None:
        if self._tasks:
            return
        feed = self.backend.feed(self)
        self._subscriptions = FeedSubscriptions(feed, self._on_confirmed)
        if self.backend.guard is not None:
            self.backend.guard.refresh_copies = self.refresh
            self._subscriptions.add(Topic(store_id.ID))  # the first process that sees a loss tells all others
        work: dict[str, tuple[str, Callable[[], Awaitable[None]]]] = {
            "feed": ("listening for changes", partial(listen, feed, self)),
            "subscriptions": ("subscribing", self._subscriptions.run),
            "resync": ("reading watched values", self._resync.run),
            "heartbeat": ("the heartbeat of watched values", self._resync.beat),
        }
        for part, (what, run) in work.items():
            supervisor = Supervisor(what, self.backend.params.alias)
            self._tasks.append(asyncio.create_task(supervisor.arun(run), name=f"dref-{part}"))

    def _end(self) -> None:
        for task in self._tasks:
            task.cancel()
        self._resync.close()
        readers = {reader for prefix in self.prefixes.values() for reader in prefix} | self._entries_of.keys()
        for entry in list(self.entries.values()):
            self._cache.forget(entry)
            self._subscriptions.drop(Topic(entry.name))
        for prefix in list(self.prefixes):
            self._subscriptions.drop(Topic(prefix, True))
        self.prefixes.clear()
        self._prefixes_of.clear()
        for reader in readers:
            reader.end()
        self._wake_all()

    def _join_name(self, reader: Reader, name: str) -> None:
        """Registers the reader before its snapshot is there, so that `remove` finds it."""
        if self._closed:
            reader.end()
            return
        entry = self._watched(name)
        if entry.known:
            reader.push(self._cache.raw(entry, 0, first=True))
        entry.readers.append(reader)
        self._entries_of.setdefault(reader, []).append(entry)

    def _join_near(self, name: str) -> None:
        if self._closed:
            return
        self._watched(name).peeked = True
        self._peeked[name] = None
        while len(self._peeked) > NEAR_LIMIT:
            oldest = next(iter(self._peeked))
            del self._peeked[oldest]
            if (old := self.entries.get(oldest)) is not None:
                old.peeked = False
                self._drop_if_unused(old)

    def _watched(self, name: str) -> CacheEntry:
        """Returns a name's entry, with its own subscription: a covering prefix may be unsubscribed later."""
        entry = self.entries.get(name)
        if entry is None:
            entry = self.entries[name] = CacheEntry(name)
        self._subscriptions.add(topic := Topic(name))
        if not entry.subscribed and self._subscriptions.is_confirmed(topic):
            self._on_confirmed(topic)
        return entry

    async def _ready(self, name: str) -> None:
        """Returns when the value is known, or nobody watches it any more."""
        entry = self.entries.get(name)
        if entry is None:
            return
        await self._subscriptions.confirmed(Topic(name))
        while not entry.known and self.entries.get(name) is entry:
            await entry.settled()

    async def _catch_up(self, entry: CacheEntry, version: int) -> None:
        """Prefers the notification: a read would skip changes that other readers want."""
        delay = min(RETRY, self.backend.params.timeout / 2)
        lost = Recheck(gap=True, audit=True)
        reading = asyncio.get_running_loop().call_later(delay, self._resync.recheck, entry.name, lost)
        try:
            while entry.near is not None and entry.version < min(version, entry.near.version):
                await entry.settled()
        finally:
            reading.cancel()

    async def _probe(self, name: str) -> None:
        known = self.entries[name].version if name in self.entries else None  # so that the value is not sent again
        await self.backend.aexecute([Read(name, known)])
        self._probed_at[self.backend.shard(name)] = time.monotonic()

    def _on_confirmed(self, topic: Topic) -> None:
        if not topic.is_prefix and (entry := self.entries.get(topic.text)) is not None:
            entry.subscribed = True
            if self._subscriptions.is_up:  # else the next `up` does it
                self._resync.recheck(entry.name, Recheck())

    def _join_prefix(self, reader: Reader, prefix: str) -> None:
        if self._closed:
            reader.end()
            return
        for entry in self.entries.under(prefix):
            if is_covered(entry.name, prefix) and entry.data is not None:
                reader.push(self._cache.raw(entry, 0, first=True))
        self.prefixes.setdefault(prefix, []).append(reader)
        self._prefixes_of.setdefault(reader, []).append(prefix)
        self._cache.starting.append(reader)
        self._subscriptions.add(Topic(prefix, True))

    async def _subscribed(self, prefix: str) -> None:
        await self._subscriptions.confirmed(Topic(prefix, True))

    async def _send_prefix_snapshot(self, reader: Reader, prefix: str) -> None:
        if reader not in self.prefixes.get(prefix, ()):
            return
        try:
            await self._subscribed(prefix)
            if reader in self.prefixes.get(prefix, ()):
                await self._resync.scan(prefix)
        finally:
            if reader in self._cache.starting:
                self._cache.starting.remove(reader)

    def _remove(self, reader: Reader) -> None:
        for prefix in self._prefixes_of.pop(reader, ()):
            readers = self.prefixes[prefix]
            readers.remove(reader)
            if not readers:
                del self.prefixes[prefix]
                self._subscriptions.drop(Topic(prefix, True))
                for entry in self.entries.under(prefix):
                    self._drop_if_unused(entry)
        for entry in self._entries_of.pop(reader, ()):
            if reader in entry.readers:
                entry.readers.remove(reader)
            self._drop_if_unused(entry)

    def _drop_if_unused(self, entry: CacheEntry) -> None:
        if entry.readers or entry.peeked or self.entries.get(entry.name) is not entry:
            return
        self._subscriptions.drop(Topic(entry.name))
        if not self._cache.has_prefix(entry.name):
            self._cache.forget(entry)

    # --- on the loop: the sink of the feed ----------------------------------------------------------------------

    def up(self, epoch: str) -> None:
        began = self._cache.epoch == ""
        moved = not began and self._cache.epoch != epoch
        if self._down_since:
            away = time.monotonic() - self._down_since
            effect = "watchers are notified of missed changes"
            if moved:
                effect = "the server has restarted or is another one, so watched values are read again"
            alias = self.backend.params.alias
            extra = {"dref_event": "reconnected", "dref_alias": alias, "dref_seconds": round(away, 3)}
            logger.warning("dref: back end %r reconnected after %.1f s: %s", alias, away, effect, extra=extra)
            self._down_since = 0.0
            self.reconnects += 1
        self.trouble = ""
        self._unreachable.clear()
        self._cache.epoch = epoch
        self._resync.recheck_all(missed=True, moved=moved, prefixes=not began)  # at first, readers scan for snapshots
        self._subscriptions.up()
        self._wake_all()  # their wake-ups may have been sent while we were disconnected
        if not began:
            self.backend.verify_leases()
            self._check_store()

    def down(self, reason: str) -> None:
        if self._subscriptions.is_up:
            self._down_since = time.monotonic()
            alias = self.backend.params.alias
            extra = {"dref_event": "disconnected", "dref_alias": alias}
            logger.warning("dref: back end %r lost its listener: %s", alias, reason, extra=extra)
        self.trouble = reason
        self._change_status(FeedStatus.STALE)
        self._subscriptions.down()

    def _on_settled(self) -> None:
        if self._subscriptions.is_up:
            self._unreachable.clear()
            self._change_status(FeedStatus.READY)

    def _change_status(self, status: FeedStatus) -> None:
        if status is not self.status:
            self.status = status
            for callback in status_callbacks:
                callback(self.backend.params.alias, status)

    def notice(self, notices: Sequence[Notice]) -> None:
        for notice in notices:
            if notice.name == store_id.ID:
                self._check_store()
            self._cache.notice(notice)

    def _check_store(self) -> None:
        if self.backend.guard is not None:
            self.backend.guard.check_soon()

    def wake(self, wake: Wake) -> None:
        if (waker := self._wakers.get(wake.owner)) is not None:
            waker.set()
        elif self.on_other_wake is not None:
            self.on_other_wake(wake.name, wake.owner)

    def _wake_all(self) -> None:
        """Wakes all lease waiters, so that they retry."""
        for waker in list(self._wakers.values()):
            waker.set()


get_hub: Final = lifecycle.PerBackend(lifecycle.Stage.STREAMS, Hub, on_discard=Hub.close)
"""The hub of a back end in this process; it listens from its first subscription on."""
