"""Stops watching the values of rows that pages no longer show.

Each change of a watched value wakes the process, and each heartbeat reads it again. That pays while pages show the
value often. With many workers, each of them shows it rarely. So a value that only pages have used is *released* when
it has gone unshown for too long. Pages then read it (`fields/reading/lone_rows.py`), until it has become quiet again.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from dref_django.core.commands import Notice

from .cache_entry import UNUSED, CacheEntry, Released
from .near_cache import NearCache
from .recent_reads import is_small

MAX_CHANGES: Final = 4
MAX_HEARTBEATS: Final = 20
"""Heartbeats after which a value that no page has shown since is released. `MAX_CHANGES` is the limit for changes."""
FEW: Final = 100
"""The number of watched values up to which heartbeats release none, because so few cost a heartbeat almost nothing."""


class ShownValues:
    """Stops watching values that web pages no longer show, by passing their cache entries to the callback `stop`."""

    def __init__(self, cache: NearCache, peeked: Mapping[str, CacheEntry], stop: Callable[[CacheEntry], None]) -> None:
        self._cache = cache
        self._peeked = peeked
        self._stop = stop

    # --- from any thread ------------------------------------------------------------------------------------------

    def note_shown(self, name: str) -> None:
        """Records that a web page has just shown the ref `name`.

        From then on, the ref may leave the near cache when pages stop showing it. Each call restarts that countdown.
        """
        entry = self._cache.entries.get(name)
        if entry is not None:
            entry.is_shown = True
            entry.changes_unshown = 0
            entry.heartbeats_unshown = 0

    def pin(self, name: str) -> None:
        """Keeps a ref watched even when no page shows it any more, because other code relies on its cached copy.

        A full near cache may still evict it.
        """
        entry = self._cache.entries.get(name)
        if entry is not None:
            entry.is_pinned = True

    def released(self, name: str) -> Released | None:
        """Returns the copy of a ref's value that was kept when it left the near cache because no web page showed it.

        Returns None if no such copy is kept, or if the near cache has a value for the ref again.
        """
        released = self._cache.released.get(name)
        if released is None:
            return None
        entry = self._cache.entries.get(name)
        if entry is not None and entry.near is not None:
            return None
        return released

    # --- on the loop ----------------------------------------------------------------------------------------------

    def count_changes(self, notices: Sequence[Notice]) -> None:
        """Counts each ref's changes since a page last showed it. At `MAX_CHANGES`, the ref may leave the near cache.

        Call this after the notifications were applied, so that the last cached copy includes them all.
        """
        for notice in notices:
            entry = self._peeked.get(notice.name)
            if entry is not None and entry.is_shown:
                entry.changes_unshown += 1
                if entry.changes_unshown >= MAX_CHANGES:
                    self._release(entry)

    def count_heartbeat(self) -> None:
        for entry in list(self._peeked.values()):
            if entry.is_shown:
                entry.heartbeats_unshown += 1
                if entry.heartbeats_unshown >= MAX_HEARTBEATS and len(self._peeked) > FEW:
                    self._release(entry)

    def _release(self, entry: CacheEntry) -> None:
        if entry.is_pinned or entry.readers or self._cache.has_prefix(entry.name):
            return
        # The changes of a large value are cheaper to receive than the whole value is to read.
        if entry.near is not None and is_small(entry.near.data):
            if entry.read_at != UNUSED:
                self._cache.keep_released(entry)
            self._stop(entry)
