"""Methods, properties and functions of earlier releases. A class declares each one that it had as an `OldMember`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from dref_django.backends.base import Backend, tell_observers
from dref_django.core.clock import Clock
from dref_django.core.commands import Command, Reply
from dref_django.core.deprecation import warn_deprecated
from dref_django.core.process import lifecycle

if TYPE_CHECKING:
    from dref_django.fields import DRefField
    from dref_django.refs.ref import DRef

T = TypeVar("T")


def update_and_get(self: DRef[T], function: Callable[[T], T]) -> T:
    warn_deprecated("update_and_get()", "update()")
    return self.update(function)


async def aupdate_and_get(self: DRef[T], function: Callable[[T], Any]) -> T:
    warn_deprecated("aupdate_and_get()", "aupdate()")
    return await self.aupdate(function)


def _is_serialized(self: DRefField[Any]) -> bool:
    warn_deprecated("DRefField.is_serialized", "DRefField.serialize")
    return bool(vars(self)["serialize"])


is_serialized = property(_is_serialized)


def on_discard(callback: Callable[[Backend], None]) -> None:
    """Registers `callback` to be called with each backend that is discarded, before any call of its `close()`."""
    lifecycle.register(lifecycle.Stage.BACKENDS, on_discard=callback)


class _AllObservers:
    """Presents `Backend.observers` as the single observer of old releases, for backends that override `execute`."""

    def began(self, backend: Backend, commands: Sequence[Command]) -> Any:
        return backend, commands, time.monotonic()

    def ended(self, mark: Any, replies: Sequence[Reply] | None, error: BaseException | None) -> None:
        backend, commands, started = mark
        tell_observers(backend, commands, started, replies or (), error)


class _Observer:
    """The descriptor for the deprecated `Backend.observer`. Not a property, because it is also read from the class."""

    def __get__(self, backend: Backend | None, owner: type[Backend]) -> _AllObservers | None:
        if backend is not None:  # abc and mock read every attribute of a class
            warn_deprecated("Backend.observer", "Backend.observers")
        return _AllObservers() if owner.observers else None


observer = _Observer()


def call_later(
    self: Clock, loop: asyncio.AbstractEventLoop, delay: float, callback: Callable[..., Any], *args: Any
) -> asyncio.TimerHandle | _ManualTimer:
    """Calls `callback` on the loop once this clock has advanced by `delay` seconds. The result has `cancel()`."""
    warn_deprecated("Clock.call_later()", "Clock.on_move() or loop.call_later()")
    if self.now() is None:
        return loop.call_later(delay, callback, *args)
    return _ManualTimer(self, loop, delay, lambda: callback(*args))


class _ManualTimer:
    def __init__(self, clock: Clock, loop: asyncio.AbstractEventLoop, delay: float, call: Callable[[], Any]) -> None:
        self._clock, self._loop, self._call = clock, loop, call
        self._due = round(clock.monotonic() + delay, 6)
        # The clock keeps its timers alive: `on_move` holds them weakly.
        self._waiting: list[_ManualTimer] = vars(clock).setdefault("_timers", [])
        self._waiting.append(self)
        clock.on_move(self._moved)
        self._moved()

    def cancel(self) -> None:
        if self in self._waiting:
            self._waiting.remove(self)

    def _moved(self) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._run_due)

    def _run_due(self) -> None:
        for timer in sorted(self._waiting, key=lambda timer: timer._due):
            if timer in self._waiting and timer._loop is self._loop and timer._due <= self._clock.monotonic():
                timer.cancel()
                timer._call()
