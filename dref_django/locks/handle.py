"""The handle of a lease: tracks how long the lease is proven to be held (see `lease.py`), and reports its loss."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from dref_django.backends.base import Backend
from dref_django.backends.recipes import Flow
from dref_django.core.commands import Release, Reply
from dref_django.core.concurrency.mutex import new_mutex
from dref_django.core.concurrency.waker import Waker
from dref_django.core.hooks.call_chain import Block
from dref_django.core.process.lifecycle import current_pid
from dref_django.exceptions import LockLost
from dref_django.streams.callbacks import call_back

from .lease import MARGIN, Grant
from .renewal import NOT_RENEWED, RENEWALS, renewer_of

logger = logging.getLogger("dref_django")


class LostEvent(Waker):
    """Set once, when a lease is lost: `if held.lost`, `held.lost.wait(seconds)`, `await held.lost.await_(seconds)`."""

    __slots__ = ("_handle",)

    def __init__(self, handle: LockHandle) -> None:
        super().__init__()
        self._handle = handle

    def is_set(self) -> bool:
        return super().is_set() or self._handle.is_lost()

    __bool__ = is_set


class LockHandle:
    """A lease that this handle holds, or once held. It belongs to whoever has the handle, not to a thread.

    - `name`, `token`: the fencing token rises strictly for the life of the name; hand it to what the lock protects.
    - `lost`: an event, see `LostEvent`. `check()` raises `LockLost` when it is lost or released. `remaining()`: seconds
      for which holding it is proven; 0 when lost or released.

    The lease is renewed for as long as something refers to the handle. One that is dropped without a release is
    released by the renewal thread, which logs a warning.
    """

    def __init__(self, backend: Backend, name: str, grant: Grant, ttl: float) -> None:
        self.name = name
        self.token = grant.token
        self.lease = grant.lease
        self.owner = grant.owner
        self.ttl = ttl
        self.backend = backend
        self.acquired = grant.sent
        self.at_least = 0.0
        """Seconds, from `acquired` on, for which the lease stays taken though its block has ended."""
        self.renew_at = grant.sent + ttl / RENEWALS
        self.released = False
        self.thread = threading.get_ident()
        self.block: Callable[[], Block | None] = lambda: None
        """A weak reference to the `with` block that has taken the lease, if any."""
        self._deadline = grant.sent + ttl * (1 - MARGIN)
        self._reason = ""
        self._forgotten = False  # True if the server has nothing left to release
        self._releases = 0
        self._listeners: list[Callable[[], None]] = []
        self._event: LostEvent | None = None
        self._mutex = new_mutex(reentrant=True)  # reentrant: a finalizer may release the handle at any point
        self._clock = backend.clock.monotonic
        self._renewer = renewer_of(backend)
        self._pid = current_pid()

    def __repr__(self) -> str:
        state = "held"
        if self.is_lost():
            state = "lost"
        elif self.released:
            state = "released"
        return f"<{self.lease!r} {state}, token {self.token}>"

    @property
    def kind(self) -> str:
        return self.lease.partition(":")[0]

    @property
    def lost(self) -> LostEvent:
        if self._event is None:
            with self._mutex:
                if self._event is None:
                    self._event = LostEvent(self)
        return self._event

    def is_lost(self) -> bool:
        if self._reason or current_pid() != self._pid:
            return True
        return not self.released and self.remaining() <= 0

    def remaining(self) -> float:
        if self.released or self._reason or current_pid() != self._pid:
            return 0.0
        left = self._deadline - self._clock()
        if left <= 0:
            self.mark_lost(self._too_late())
            return 0.0
        return left

    def check(self) -> None:
        """Raises `LockLost` unless it is proven that the lease is held now. No I/O."""
        if self.remaining() <= 0:
            raise self.error()

    def error(self) -> LockLost:
        if current_pid() != self._pid:
            reason = "it belongs to the process that this one was forked from"
        elif self.released and not self._reason:
            reason = "it was released"
        else:
            reason = self._reason or self._too_late()
        return LockLost(f"{self.kind} {self.name!r} (token {self.token}) is not held any more: {reason}")

    def is_in_use_elsewhere(self) -> bool:
        """Whether another thread is in the lease's block, or in a transaction that keeps the lease."""
        block = self.block()
        return block is not None and block.is_running_elsewhere()

    def _too_late(self) -> str:
        return f"it could not be renewed within its lease of {self.ttl:g} s"

    def deadline(self) -> float:
        """The time on the back end's clock until which the lease is proven to be held."""
        return self._deadline

    def extend(self, sent: float) -> bool:
        """Records a successful renewal that was sent at `sent`. Returns False if the lease was lost meanwhile."""
        with self._mutex:
            if self._reason:
                return False
            if self._clock() < self._deadline:
                self._deadline = max(self._deadline, sent + self.ttl * (1 - MARGIN))
                self.renew_at = sent + self.ttl / RENEWALS
                return True
        self.mark_lost(self._too_late())
        return False

    # --- loss -----------------------------------------------------------------------------------------------------

    def when_lost(self, callback: Callable[[], None]) -> None:
        """Calls `callback` once on loss, or now if already lost. It may run on any thread and must not block."""
        with self._mutex:
            if not self._reason:
                self._listeners.append(callback)
                return
        callback()

    def mark_lost(self, reason: str, *, forgotten: bool = False, notify: bool = True) -> None:
        """Records the loss and notifies the listeners, once. `forgotten`: the server no longer knows this holder."""
        with self._mutex:
            self._forgotten = self._forgotten or forgotten
            if self.released:
                return
        self._lose(reason, notify)

    def _lose(self, reason: str, notify: bool) -> None:
        with self._mutex:
            if self._reason:
                return
            self._reason = reason
            listeners, self._listeners = self._listeners, []
            event = self._event
        self._renewer.remove(self)
        if not notify:
            return
        extra = {"dref_event": "lock_lost", "dref_kind": self.kind, "dref_name": self.name, "dref_token": self.token}
        logger.warning("dref: %s %r (token %d) lost: %s", self.kind, self.name, self.token, reason, extra=extra)
        if event is not None:
            event.set()
        for listener in listeners:
            try:
                listener()
            except Exception:
                logger.exception("dref: a callback for the loss of %s %r failed", self.kind, self.name)

    # --- release --------------------------------------------------------------------------------------------------

    def kept_for(self) -> float:
        """Seconds for which `at_least` still keeps the lease taken."""
        return max(self.acquired + self.at_least - self._clock(), 0.0) if self.at_least else 0.0

    def start_release(self) -> Release | None:
        """Marks the lease as released and stops its renewal. Returns the command to send to the server, if any."""
        if current_pid() != self._pid:
            return None
        self.remaining()  # a deadline that has passed still counts as a loss
        with self._mutex:
            self.released = True
            self._releases += 1
        self._renewer.remove(self)
        return None if self._forgotten else Release(self.lease, self.owner, self.token, int(self.kept_for() * 1e6))

    def finish_release(self, existed: bool) -> bool:
        """Takes the server's answer to the release. Returns whether the lease was held to the end."""
        if not existed and self._releases == 1:
            self._lose(NOT_RENEWED, True)
        return not self._reason

    def release_flow(self) -> Flow[bool]:
        """Releases the lease. Safe to repeat. Returns whether it was held to the end."""
        release = self.start_release()
        if release is None:
            return False
        reply: Reply = yield release
        return self.finish_release(reply.existed)

    def release_soon(self) -> None:
        """Releases the lease on the renewal thread, without waiting."""
        release = self.start_release()
        if release is not None:
            self._renewer.release_soon(release)


def hold(backend: Backend, name: str, grant: Grant, ttl: float) -> LockHandle:
    """Creates a handle for the grant and starts its renewal."""
    handle = LockHandle(backend, name, grant, ttl)
    handle._renewer.add(handle)
    return handle


@contextmanager
def renewed(backend: Backend, name: str, grant: Grant, ttl: float) -> Iterator[None]:
    """Renews the lease during the block; the caller releases it."""
    handle = hold(backend, name, grant, ttl)
    try:
        yield
    finally:
        handle.start_release()


def notify_lost(function: Callable[[], Any]) -> Callable[[], None]:
    """A callback for `LockHandle.when_lost` that runs `function` on the process's callback thread.

    The function runs only once, even if several handles share the callback and are lost together.
    """
    called = threading.Lock()

    def notify() -> None:
        if called.acquire(blocking=False):
            call_back(function)

    return notify
