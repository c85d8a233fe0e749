"""A clock that tests move by hand."""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable

from dref_django.core.clock import Clock, Duration, any_seconds
from dref_django.core.concurrency.mutex import new_mutex


class ManualClock(Clock):
    """A clock that moves only on `advance`, so that a test can expire values and leases without sleeping::

        offer, clock = DRef("offer", default=""), ManualClock()
        with isolate(clock=clock):
            offer.set("soon gone", ttl=60)
            clock.advance(61)
            assert offer.get() == ""

    `get`, `peek` and the state of locks change at once; watchers and callbacks are called on their own threads.
    A jump that is longer than the lease of a held lock loses the lock, as if the process had been frozen. Waits
    (`timeout=`) use real time.
    """

    def __init__(self) -> None:
        self._mutex = new_mutex()
        self._began = time.time_ns() // 1000
        self._passed = 0
        self._callbacks: list[weakref.WeakMethod[Callable[[], None]]] = []

    def __repr__(self) -> str:
        return f"<ManualClock, {self._passed / 1e6:g} s after its start>"

    def now(self) -> int:
        """Microseconds since 1970, by this clock."""
        return self._began + self._passed

    def monotonic(self) -> float:
        """Seconds by which this clock has been advanced."""
        return self._passed / 1e6

    def advance(self, seconds: Duration) -> None:
        """Moves the clock forward at once. May be called from any thread."""
        seconds = any_seconds("the time", seconds)
        if seconds < 0:
            raise ValueError(f"time does not go backwards: {seconds!r}")
        with self._mutex:
            self._passed += round(seconds * 1e6)
            self._callbacks = [each for each in self._callbacks if each() is not None]
            callbacks = [callback for each in self._callbacks if (callback := each()) is not None]
        for callback in callbacks:
            callback()

    def on_move(self, callback: Callable[[], None]) -> None:
        """Calls `callback` after each `advance`. Holds it weakly."""
        with self._mutex:
            self._callbacks.append(weakref.WeakMethod(callback))
