"""Acquires leases: asks, waits for its turn, asks again.

**The trust window.** A lease is renewed by *setting* its expiry to `ttl` from the server's now. The holder keeps a
deadline of its own: the time at which the last successful renewal was *sent*, plus `ttl`, less a tenth. The server
cannot have granted the lease to another before that, whatever the network does, as long as both clocks run at rates
within 10 %. Past it the lease counts as lost. (The scheme of Gray and Cheriton, "Leases", 1989, section 2; the local
deadline as in River's leader election.)
"""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from dref_django.backends.base import Backend
from dref_django.backends.recipes import Flow, Pause
from dref_django.core import lifecycle
from dref_django.core.clock import clock
from dref_django.core.commands import Acquire, Inspect, Release, Reply, Status
from dref_django.exceptions import DRefError, LockTimeout, Unavailable
from dref_django.streams.hub import get_hub

from .inspection import lock_info_of
from .renewal import SOONEST, renewer_of

DEFAULT_TTL: Final = 20.0
"""Well below the default of LOCK_TIMEOUT: who waits for the lock of a process that died gets it in time."""
MIN_TTL: Final = 1.0
MARGIN: Final = 0.1
"""The part of a lease that is never trusted."""
RECHECK: Final = 5.0
"""Seconds after which a waiter asks again, at the latest, though nothing woke it."""
QUEUE_TIME: Final = 12_000_000
"""Microseconds for which a waiter stays in the queue without asking again: two rechecks and some."""

_numbers = itertools.count(1)


# --- acquiring ----------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Grant:
    """What the server answered to the owner who got the lease."""

    lease: str
    owner: str
    token: int
    sent: float
    """Time of the back end's clock when the command that was granted was sent."""


def new_owner(backend: Backend) -> str:
    """An owner that no other handle of any process ever has. The part before "/" is where its wake-ups go."""
    return f"{backend.node_id()}/{next(_numbers)}"


def acquire_lease(
    backend: Backend,
    lease: str,
    *,
    ttl: float,
    timeout: float,
    meta: str = "",
    owner: str = "",
    name_holder: bool = False,
) -> Flow[Grant]:
    """Acquires the lease, waiting up to `timeout` seconds (infinity: as long as it takes; 0: a single try).

    Raises `LockTimeout`; with `name_holder` it says who holds the lease, for one more question to the server. Whatever
    is raised, the lease is released, or the place in its queue: at once after a timeout, else by the renewal thread.
    RuntimeError: the system gives no thread that would renew it; nothing was acquired.
    """
    renewer = renewer_of(backend)
    renewer.start()
    owner = owner or new_owner(backend)
    deadline = clock() + timeout
    sent = backend.clock.monotonic()
    try:
        reply: Reply = yield Acquire(lease, owner, int(ttl * 1e6), 0, meta)
        if reply.status is Status.APPLIED and is_trusted(backend, sent, ttl):
            return Grant(lease, owner, reply.token, sent)
        if clock() < deadline:
            queued = Acquire(lease, owner, int(ttl * 1e6), QUEUE_TIME, meta)
            grant = yield from acquire_any(backend, [queued], deadline)
            if grant is not None:
                return grant
            yield Release(lease, owner)
        elif reply.status is Status.APPLIED:
            yield Release(lease, owner)
    except BaseException:
        renewer.release_soon(Release(lease, owner))
        raise
    kind, _, name = lease.partition(":")
    holder = (yield from _holder(backend, lease)) if name_holder else ""
    raise LockTimeout(f"{kind} {name!r} was not free within {timeout:.3g} s. {holder}".rstrip())


def acquire_any(backend: Backend, commands: Sequence[Acquire], deadline: float) -> Flow[Grant | None]:
    """Waits in the queues of all these leases until one of them is ours, and leaves the others.

    None when the time is over, with the places in the queues still ours.
    """
    hub, owner, again = get_hub(backend), commands[0].owner, True
    try:
        waker = hub.expect_wake(owner)
        while again or clock() < deadline:
            waker.clear()
            if lifecycle.is_exiting():
                raise Unavailable(f"{commands[0].name!r} is not waited for any more: the process ends.")
            sent = backend.clock.monotonic()
            replies: list[Reply] = yield commands
            granted = [place for place, reply in enumerate(replies) if reply.status is Status.APPLIED]
            if not granted:
                again = yield Pause(until_recheck(replies, deadline), waker)
            elif is_trusted(backend, sent, commands[0].ttl / 1e6):
                kept = commands[granted[0]].name
                if others := [Release(command.name, owner) for command in commands if command.name != kept]:
                    yield others
                return Grant(kept, owner, replies[granted[0]].token, sent)
            else:
                again = False
    finally:
        hub.forget_wake(owner)
    return None


def _holder(backend: Backend, lease: str) -> Flow[str]:
    """A sentence that says who holds the lease; "" when that cannot be found out."""
    try:
        reply: Reply = yield Inspect(lease)
    except DRefError:
        return ""
    if reply.lease is None:
        return "It is free now."
    info = lock_info_of(reply.lease)
    if not info.held:
        return "It is kept for a while after its last holder (at_least), or others wait for it."
    since = f"since {info.since:%Y-%m-%d %H:%M:%S} UTC"
    own = renewer_of(backend).find(lease, reply.lease.owner)
    if own is not None and own.thread == threading.get_ident() and asyncio._get_running_loop() is None:
        return (
            f"This thread holds it itself, {since}: leave that block (inside atomic(), that transaction) first, or "
            "enter one lock with reentrant=True."
        )
    return f"It is held by host {info.host}, pid {info.pid}, thread {info.thread}, {since}."


def is_trusted(backend: Backend, sent: float, ttl: float) -> bool:
    """Whether a grant is still worth something: its answer may have been on its way for long."""
    return backend.clock.monotonic() < sent + ttl * (1 - MARGIN)


def until_recheck(replies: list[Reply], deadline: float) -> float:
    """Seconds until the first of these leases may be free, the deadline, or the next recheck."""
    lefts = [max(reply.left / 1e6, SOONEST) for reply in replies if reply.left is not None]
    return min(RECHECK, *lefts, max(deadline - clock(), 0))


def release_all_soon(backend: Backend, leases: Iterable[str], owner: str) -> None:
    for lease in leases:
        renewer_of(backend).release_soon(Release(lease, owner))
