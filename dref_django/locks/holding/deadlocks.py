"""Ends a deadlock between callers that hold some locks and wait for others.

A caller that has waited for `CHECK_EVERY` takes the lease "waits:<lease>" for each lock that it holds. Their metadata
says what it waits for. It then follows these markers from the lock that it wants. If they lead back to its own,
nobody in that cycle can go on. The one whose timeout would end first gives up now, so the outcome is the same as
without this module, only earlier.
"""

import json
import math
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from dref_django.backends.base import Backend
from dref_django.backends.flows import Flow, Pause
from dref_django.core.clock import clock
from dref_django.core.commands import Acquire, Inspect, Reply
from dref_django.core.concurrency.drivers import close_interrupted
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.exceptions import DRefError, LockTimeout
from dref_django.locks.inspection import MARKERS
from dref_django.locks.leases.holder import this_holder
from dref_django.locks.leases.lease import Grant, new_owner, release_all_soon

from .until_commit import rivals

CHECK_EVERY: Final = 1.0
"""Seconds between two checks for a deadlock, like PostgreSQL's `deadlock_timeout`."""
MARKER_TTL: Final = 5_000_000
"""Microseconds for which the marker of a dead process stays."""
MAX_MARKERS: Final = 200
"""The most markers that a caller writes, and the most that it follows. A larger deadlock ends by `timeout`."""

Holds = Callable[[], list[str]]
"""A function that returns the leases that the caller holds for as long as it waits."""


class _LockWaiter(NamedTuple):
    gives_up: float
    """When the waiter's timeout ends, in microseconds on the server's clock."""
    owner: str
    wants: str


class Deadlock(Exception):
    """Raised to end a deadlocked wait. Not a `LockTimeout`, which flows treat as the end of their own timeout."""


def watching(flow: Flow[Grant], check: Callable[[], Flow[None]]) -> Flow[Grant]:
    """Runs `flow`, and runs `check` every `CHECK_EVERY` seconds while that flow waits.

    If `check` raises `Deadlock`, the flow is ended and `LockTimeout` is raised.
    """
    due = clock() + CHECK_EVERY

    def pause(step: Pause) -> Flow[Any]:
        nonlocal due
        end = math.inf if step.seconds is None else clock() + step.seconds
        while due < end:
            if (yield Pause(max(due - clock(), 0), step.waker)):
                return True
            yield from check()
            due = clock() + CHECK_EVERY
        return (yield Pause(max(end - clock(), 0), step.waker))

    try:
        step = next(flow)
        while True:
            try:
                result = (yield from pause(step)) if isinstance(step, Pause) else (yield step)
            except GeneratorExit:
                flow.close()
                raise
            except BaseException as error:
                step = flow.throw(error)
            else:
                step = flow.send(result)
    except StopIteration as stop:
        grant: Grant = stop.value
        return grant
    except Deadlock as deadlock:
        raise LockTimeout(str(deadlock)) from None
    except BaseException:
        close_interrupted(flow)
        raise


def ending_cycles(backend: Backend, flow: Flow[Grant], wants: str, holds: Holds, timeout: float) -> Flow[Grant]:
    """Runs `flow`, which waits for the lease `wants`. May raise `LockTimeout` to break a deadlock."""
    watch = _DeadlockWatch(backend, wants, holds, clock() + timeout)
    try:
        return (yield from watching(flow, watch.check))
    finally:
        if watch.owner:
            release_all_soon(backend, watch.markers, watch.owner)


class _DeadlockWatch:
    def __init__(self, backend: Backend, wants: str, holds: Holds, deadline: float) -> None:
        self._backend, self._wants, self._holds, self._deadline = backend, wants, holds, deadline
        self.owner = ""
        self.markers: list[str] = []
        self._meta = ""

    def check(self) -> Flow[None]:
        if not self.owner:
            self.owner = new_owner(self._backend)
            self.markers = [MARKERS + lease for lease in list(dict.fromkeys(self._holds()))[-MAX_MARKERS:]]
            left = None if self._deadline == math.inf else self._deadline - clock()
            self._meta = json.dumps({**this_holder(), "wants": self._wants, "timeout": left})
        if not self.markers:
            return
        try:
            yield [Acquire(marker, self.owner, MARKER_TTL, 0, self._meta) for marker in self.markers]
            cycle = yield from self._cycle()
        except DRefError:
            return  # the wait goes on; its own next request reports the error
        if cycle and min(cycle).owner == self.owner:
            names = ", ".join(repr(waiter.wants.removesuffix(GROUP_SEPARATOR)) for waiter in cycle)
            raise Deadlock(
                f"Deadlock: the holders of {names} wait for each other, and this one gave up. Inside atomic() a lock "
                "is held until the transaction ends. Take locks in one order, or together with lock(a, b), and retry."
            )

    def _cycle(self) -> Flow[list[_LockWaiter]]:
        """Returns the waiters that form a deadlock with this caller, itself included, or [] if it finds none."""
        paths: list[tuple[str, list[_LockWaiter]]] = [(self._wants, [])]
        seen: set[str] = set()
        while paths and len(seen) < MAX_MARKERS:
            wanted, path = paths.pop()
            for lease in rivals(wanted):
                if lease in seen:
                    continue
                seen.add(lease)
                waiter = yield from _waiter_that_holds(lease)
                if waiter is not None and waiter.owner != self.owner:
                    paths.append((waiter.wants, [*path, waiter]))
                elif waiter is not None and path:
                    return [*path, waiter]
        return []


def _waiter_that_holds(lease: str) -> Flow[_LockWaiter | None]:
    reply: Reply = yield Inspect(MARKERS + lease)
    marker = reply.lease
    if marker is None or not marker.owner:
        return None
    meta = json.loads(marker.meta)
    gives_up = math.inf if meta["timeout"] is None else marker.since + meta["timeout"] * 1e6
    return _LockWaiter(gives_up, marker.owner, meta["wants"])
