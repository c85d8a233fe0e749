"""Caches rejections briefly, so that a client who keeps asking costs the backend only one request per second."""

from typing import Final, NamedTuple

from dref_django.backends.base import Backend
from dref_django.core.commands import Take
from dref_django.core.process.lifecycle import PerBackend, Stage

LONGEST: Final = 1_000_000
"""The longest time to cache a rejection, in microseconds. A `reset` in another process can take this long to work."""
MAX_ENTRIES: Final = 10_000
"""The most cached rejections per process and backend. At that size all are dropped, which only costs round trips."""


class Refusal(NamedTuple):
    take: Take
    remaining: int
    fits_at: int
    forget_at: int


class RefusalCache:
    """Caches the recent rate limit rejections of one backend. Times are microseconds of the backend's `clock`.

    It needs no mutex, because each step is one operation of a dict.
    """

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._by_name: dict[str, Refusal] = {}

    def __len__(self) -> int:
        return len(self._by_name)

    def recall(self, take: Take) -> tuple[int, int] | None:
        """Returns (calls left, microseconds to wait) if a rate limit just rejected the same command, else None."""
        refusal = self._by_name.get(take.name)
        if refusal is None or refusal.take != take:
            return None
        if (now := self._now()) >= refusal.forget_at:
            self.forget(take.name)
            return None
        return refusal.remaining, refusal.fits_at - now

    def remember(self, take: Take, remaining: int, wait: int) -> None:
        if len(self._by_name) >= MAX_ENTRIES:
            self.clear()
        now = self._now()
        self._by_name[take.name] = Refusal(take, remaining, now + wait, now + min(wait, LONGEST))

    def forget(self, name: str) -> None:
        self._by_name.pop(name, None)

    def clear(self) -> None:
        self._by_name.clear()

    def _now(self) -> int:
        return round(self._backend.clock.monotonic() * 1e6)


refusals_of: Final = PerBackend(Stage.REFS, RefusalCache, on_discard=RefusalCache.clear)
