"""Tracks the open `with lock:` blocks and the handles that each of them holds."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
from collections.abc import Callable
from typing import Any, Generic, TypeAlias, TypeVar, cast

from dref_django.exceptions import LockLost

from .handle import LockHandle

T = TypeVar("T")
Place: TypeAlias = "tuple[threading.Thread, asyncio.Task[Any] | None]"


class Blocks(Generic[T]):
    """The `with` blocks of one object that are open: each thread or task has a stack of its own."""

    def __init__(self) -> None:
        self._open: dict[Place, list[T]] = {}

    def enter(self, block: T) -> None:
        blocks = self._open.setdefault(_here(), [])
        try:
            blocks.append(block)
        except BaseException:  # for example, a task's time limit: `__exit__` will not be called
            if block in blocks:
                blocks.remove(block)
            raise

    def innermost(self) -> T | None:
        """The last block that this thread or task has entered and not left."""
        blocks = self._open.get(_here())
        return blocks[-1] if blocks else None

    def leave(self, owner: object) -> T:
        """The block that ends now. A generator may be closed by another thread or task than the one that entered.

        `owner`: the object that these blocks belong to, for the error message.
        """
        place = _here()
        if not self._open.get(place):
            if len(self._open) != 1:
                raise RuntimeError(
                    f"{owner!r} is left by a thread or task that did not enter it, and has {len(self._open)} open "
                    "blocks, so nobody can know which one is meant; use acquire() and release()."
                )
            (place,) = self._open
        block = self._open[place].pop()
        if not self._open[place]:
            self._open.pop(place, None)
        return block


def _here() -> Place:
    """The current thread and, inside a loop, the task. Not their ids, because ids are reused."""
    if asyncio._get_running_loop() is None:
        return threading.current_thread(), None
    return threading.current_thread(), asyncio.current_task()


class LockHandles:
    """Several locks that were taken together. Acts like a `LockHandle` that is lost as soon as any member is lost."""

    def __init__(self, members: tuple[LockHandle, ...]) -> None:
        self.members = members
        self.name = ", ".join(handle.name for handle in members)

    @property
    def tokens(self) -> dict[str, int]:
        return {handle.name: handle.token for handle in self.members}

    @property
    def lost(self) -> bool:
        return any(handle.is_lost() for handle in self.members)

    def check(self) -> None:
        for handle in self.members:
            handle.check()

    def remaining(self) -> float:
        return min(handle.remaining() for handle in self.members)


class Scope:
    """One `with` block. It holds all `handles`, and at its end releases those that are in `owned`."""

    def __init__(self, handles: tuple[LockHandle, ...], owned: tuple[LockHandle, ...]) -> None:
        self.handles = handles
        self.owned = owned

    def handle(self) -> LockHandle:
        """What `with lock as ...` gives."""
        return self.handles[0] if len(self.handles) == 1 else cast("LockHandle", LockHandles(self.handles))

    def loss(self) -> LockLost | None:
        for handle in self.handles:
            if handle.is_lost():
                return handle.error()
        return None

    async def cancel_when_lost(self) -> None:
        """From now on, losing a lock cancels the task that runs the body, as a timeout would."""
        self._body = asyncio.timeout(None)
        await self._body.__aenter__()
        loop = asyncio.get_running_loop()
        for handle in self.handles:
            handle.when_lost(functools.partial(_call_soon, loop, self._cancel))

    def _cancel(self) -> None:
        with contextlib.suppress(RuntimeError):  # the body has ended, or is being cancelled already
            self._body.reschedule(0)

    async def was_cancelled(self, *error: Any) -> bool:
        """Called after the body. Returns whether the loss of a lock, and nothing else, cancelled the body."""
        try:
            await self._body.__aexit__(*error)
        except TimeoutError:
            return True
        return False


def _call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    with contextlib.suppress(RuntimeError):  # the loop is closed, so the body no longer runs
        loop.call_soon_threadsafe(callback)
