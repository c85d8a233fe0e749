"""A clock that tests move by hand."""

import time
import weakref
from collections.abc import Callable

from dref_django.core.clock import Clock, Duration, any_seconds
from dref_django.core.concurrency.mutex import new_mutex


class ManualClock(Clock):
    """A clock that you move with `advance`, so that a test can expire values and locks without sleeping::

        offer, clock = DRef("offer", default=""), ManualClock()
        with isolate(clock=clock):
            offer.set("soon gone", ttl=60)
            clock.advance(61)
            assert offer.get() == ""

    `get()`, `peek()` and locks reflect the new time immediately. Callbacks run shortly afterwards, in another thread.
    After `expire()`, test with `get()`, because `peek()` gets the new expiry time only after a short delay.

    If you advance it by more than a held lock's `ttl`, the lock is lost, as if its process had frozen. `timeout=`
    arguments still use real time.
    """

    def __init__(self) -> None:
        self._mutex = new_mutex()
        self._began = time.time_ns() // 1000
        self._passed = 0
        self._callbacks: list[weakref.WeakMethod[Callable[[], None]]] = []

    def __repr__(self) -> str:
        return f"<ManualClock, {self._passed / 1e6:g} s after its start>"

    def now(self) -> int:
        """Returns this clock's time, in microseconds since the Unix epoch."""
        return self._began + self._passed

    def monotonic(self) -> float:
        """Returns the total number of seconds by which this clock has been advanced."""
        return self._passed / 1e6

    def advance(self, seconds: Duration) -> None:
        """Moves the clock forward by a number of seconds, or by a duration such as "5m". Any thread may call it."""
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
        """Registers a bound method to be called after each `advance`. The clock keeps only a weak reference to it."""
        with self._mutex:
            self._callbacks.append(weakref.WeakMethod(callback))
