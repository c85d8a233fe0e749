"""What a process remembers about values that it does not watch, such as those of a list of rows."""

import math
from typing import Final

from dref_django.core.commands import Data
from dref_django.core.concurrency.mutex import new_mutex

MAX_NAMES: Final = 5000
"""How many names are remembered. With one more, all are forgotten, and all earlier reads count as outdated."""
GENERATION_SIZE: Final = 2_000_000
"""Bytes in each of the two generations of `LastKnownValues`: 10,000 small values."""
ENTRY_SIZE: Final = 200
"""Bytes that an entry takes in addition to its data, roughly."""
MAX_VALUE_SIZE: Final = 10_000
"""The maximum size in bytes of a remembered value, so that a list of documents does not displace all flags."""


class RecentNames:
    """Tracks which names this process writes, reads or is notified of, to detect outdated results. Thread-safe."""

    def __init__(self) -> None:
        self.mutex = new_mutex(reentrant=True)
        """Held by a caller that makes one step of several calls. Reentrant, also because a signal handler may count."""
        self._last_read = 0
        self._noted: dict[str, int] = {}
        """For each name, the number of the last read that had begun when the name was noted."""
        self._forgotten_at = 0

    def begin_read(self) -> int:
        """Returns a number for a read that is about to be sent. With it, `outdates` can check the result later."""
        with self.mutex:
            self._last_read += 1
            return self._last_read

    def note(self, name: str) -> None:
        if not self._last_read:
            return
        self._noted[name] = self._last_read
        if len(self._noted) > MAX_NAMES:
            with self.mutex:
                self._forgotten_at = self._last_read
                self._noted = {}

    def outdates(self, name: str, read: int) -> bool:
        """Whether this process may have seen a newer value of `name` since `begin_read` returned the number `read`."""
        return self._noted.get(name, 0) >= read or self._forgotten_at >= read


class LastKnownValues:
    """A bounded cache of the ref field values that were last read in bulk, or counted and shown, for an outage.

    It fills one dict, and then drops the one filled before. It takes no lock: a race at worst drops one early.
    """

    def __init__(self) -> None:
        self._new: dict[str, tuple[Data | None, float, int]] = {}
        self._old: dict[str, tuple[Data | None, float, int]] = {}
        self._size = 0

    def __contains__(self, name: str) -> bool:
        return name in self._new or name in self._old

    def knows(self, name: str) -> bool:
        """Whether a None from `get` means that the ref had no value, or that it has expired."""
        _, expires, _ = self._new.get(name) or self._old.get(name) or (None, -math.inf, 0)
        return expires != -math.inf

    def get(self, name: str, now: float) -> Data | None:
        data, expires, _ = self._new.get(name) or self._old.get(name) or (None, now, 0)
        return data if now < expires else None

    def version(self, name: str) -> int | None:
        """Returns the version of the cached value, or None if the name is not cached."""
        _, _, version = self._new.get(name) or self._old.get(name) or (None, None, None)
        return version

    def put(self, name: str, data: Data | None, left: int | None, now: float, version: int = 0) -> None:
        """Caches a ref's encoded value, or None if it is too large. `left` is its time to live in microseconds."""
        expires = math.inf if left is None else now + left / 1e6
        if data is not None and not is_small(data):
            data, expires = None, -math.inf
        former = self._new.get(name)
        if former is None:
            self._size += _size(data)
        elif former[0] != data:
            self._size += _size(data) - _size(former[0])
        self._new[name] = data, expires, version
        if self._size >= GENERATION_SIZE:
            self._old = self._new
            self._new = {}
            self._size = 0

    def expire(self, name: str, left: int | None, now: float) -> None:
        """Gives the ref's cached value, if there is one, a new time to live."""
        version = self.version(name)
        if version is not None and self.knows(name):
            self.put(name, self.get(name, now), left, now, version)


def is_small(data: Data | None) -> bool:
    return not isinstance(data, bytes) or len(data) <= MAX_VALUE_SIZE


def _size(data: Data | None) -> int:
    if isinstance(data, bytes):
        return ENTRY_SIZE + len(data)
    return ENTRY_SIZE
