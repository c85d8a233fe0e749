"""Keeps the values that were watched in advance from harming those that pages show.

A *sibling* is another counter or flag of the row that a page shows. It is watched in the same requests as the shown
value. If the server denies the sibling, or it is damaged, those requests fail as a whole, although nobody asked for it.
"""

import math
from collections.abc import Callable, Iterable
from typing import Final

from dref_django.core.clock import clock

from .cache_entry import UNUSED, CacheEntry

PAUSE: Final = 3600.0
"""Seconds after a failure for which values come without siblings. A denied one costs a reconnect at each attempt."""


class Siblings:
    """Stops watching unused siblings after a failure, by passing their cache entries to the callback `stop`."""

    def __init__(self, stop: Callable[[CacheEntry], None]) -> None:
        self._stop = stop
        self._paused_until = -math.inf

    @property
    def is_paused(self) -> bool:
        return clock() < self._paused_until

    def pause(self) -> None:
        """Makes values come without their siblings for the next `PAUSE` seconds. Any thread may call it."""
        self._paused_until = clock() + PAUSE

    def drop_unused(self, entries: Iterable[CacheEntry]) -> None:
        """Stops watching the unused siblings among `entries`, whose read or listener has failed. Runs on the loop."""
        unused = [entry for entry in entries if entry.peeked and entry.read_at == UNUSED]
        for entry in unused:
            self._stop(entry)
        if unused:
            self.pause()
