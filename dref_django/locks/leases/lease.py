"""Acquires leases, waiting in their queues when they are taken.

**The trust window.** A renewal *sets* the lease's expiry to the server's current time plus `ttl`. The holder keeps its
own deadline: the time at which the last successful renewal was *sent*, plus 90 % of `ttl`. The server cannot have
granted the lease to another owner before that, whatever the network does, as long as the rates of both clocks differ by
at most 10 %. After that deadline the lease counts as lost. (The scheme of Gray and Cheriton, "Leases", 1989, section 2;
the local deadline as in River's leader election.)
"""

import asyncio
import os
import threading
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from dref_django.backends.base import Backend
from dref_django.backends.flows import Flow, Pause
from dref_django.backends.retry import NotSent, ReplyLost, was_never_sent
from dref_django.core.clock import clock
from dref_django.core.commands import Acquire, Inspect, Release, Reply, Status
from dref_django.core.errors.partial_work import cause_of, with_message
from dref_django.core.process import lifecycle
from dref_django.exceptions import DRefError, LockTimeout, OutcomeUnknown, Unavailable
from dref_django.locks.inspection import describe_acquisition, describe_holder, lock_info_of
from dref_django.streams.hub import get_hub
from dref_django.streams.outages import outlasting

from .renewal import SOONEST, renewer_of
from .waiters import waiter_id

DEFAULT_TTL: Final = 20.0
"""The default lease in seconds. It is well below the default LOCK_TIMEOUT, so that a waiter gets the lock of a dead
process in time."""
MIN_TTL: Final = 1.0
MIN_AT_MOST: Final = 0.1
MARGIN: Final = 0.1
"""The fraction of `ttl`, at the end of a lease, during which the holder already treats the lease as lost."""
RECHECK: Final = 5.0
"""The most seconds that a waiter sleeps without a wake-up before it tries again."""
QUEUE_TIME: Final = 12_000_000
"""Microseconds for which a waiter stays in the queue without trying again: two rechecks plus a margin."""


# --- acquiring ----------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Grant:
    """A lease that the server has just granted, with its holder's id and its fencing token."""

    lease: str
    owner: str
    token: int
    sent: float
    """When the successful `Acquire` was sent, on the backend's monotonic clock."""


@dataclass(slots=True)
class Attempt:
    """What one owner has asked for while it acquires a lock, so that a failure leaves no lease behind."""

    backend: Backend
    owner: str
    ttl: float
    leases: list[str] = field(default_factory=list)
    """The leases that the owner may hold or wait for. Add each before its request."""
    is_answered: bool = False
    """Whether the backend has answered one of the requests."""

    def abandon(self, error: BaseException) -> None:
        """Leaves the release of all `leases` to the renewal thread. The owner must not be used again."""
        if not self.is_answered and was_never_sent(error):
            return
        renewer = renewer_of(self.backend)
        is_retry = isinstance(error.__cause__, NotSent | ReplyLost)  # the backend has not answered for TIMEOUT
        for lease in dict.fromkeys(self.leases):
            release = Release(lease, self.owner)
            renewer.release_soon(release, ttl=self.ttl, is_retry=is_retry, is_doubtful=not self.is_answered)


def new_owner(backend: Backend) -> str:
    """Returns a unique id for a lease's holder. The part before "/" tells the backend which process to notify."""
    # Not a counter or `random`: two copies of a virtual machine's snapshot would get the same owner, and share a lock.
    return f"{backend.node_id()}/{os.urandom(6).hex()}"


def new_waiter(backend: Backend, meta: str) -> str:
    """Returns a unique id for a caller that is about to wait. It carries the details in `meta`, for inspection."""
    return waiter_id(new_owner(backend), meta, backend.clock.timestamp())


def acquire_lease(
    backend: Backend,
    lease: str,
    *,
    ttl: float,
    timeout: float,
    meta: str = "",
    owner: str = "",
    name_holder: bool = False,
    outlast: bool = True,
) -> Flow[Grant]:
    """Acquires the lease, waiting up to `timeout` seconds (infinity: as long as it takes; 0: a single try).

    Raises `LockTimeout`; with `name_holder` the message names the holder, which costs one more request. On any error
    the lease, or the place in its queue, is released: at once after a timeout, else by the renewal thread. Raises
    RuntimeError if the renewal thread cannot be started; nothing was acquired then. `outlast`: see `acquire_any`.
    """
    renewer_of(backend).start()
    is_new_owner = not owner
    owner = owner or new_owner(backend)
    deadline = clock() + timeout
    sent = backend.clock.monotonic()
    is_answered = False
    try:
        reply: Reply = yield Acquire(lease, owner, int(ttl * 1e6), 0, meta)
        is_answered = True
        if reply.status is Status.APPLIED and is_trusted(backend, sent, ttl):
            return Grant(lease, owner, reply.token, sent)
        if clock() < deadline:
            if is_new_owner and reply.status is Status.HELD:  # the first id has no lease and no place in the queue
                owner = new_waiter(backend, meta)
            queued = Acquire(lease, owner, int(ttl * 1e6), QUEUE_TIME, meta)
            grant = yield from acquire_any(backend, [queued], deadline, outlast=outlast)
            if grant is not None:
                return grant
            yield Release(lease, owner)
        elif reply.status is Status.APPLIED:
            yield Release(lease, owner)
    except BaseException as error:
        Attempt(backend, owner, ttl, [lease], is_answered).abandon(error)
        raise
    kind, _, name = lease.partition(":")
    holder = (yield from _holder(backend, lease)) if name_holder else ""
    raise LockTimeout(f"{kind} {name!r} was not free within {timeout:.3g} s. {holder}".rstrip())


def acquire_any(
    backend: Backend, commands: Sequence[Acquire], deadline: float, *, outlast: bool = True
) -> Flow[Grant | None]:
    """Waits until one of the leases that `commands` request is granted, then leaves the others' wait queues.

    Returns None at the deadline, with the caller still in all queues, or raises `Unavailable` if the backend is down
    then. If `outlast` is false, it does not wait for a backend that is down: an operation that uses a lock only
    internally, like `update`, must fail within TIMEOUT.
    """
    hub = get_hub(backend)
    owner = commands[0].owner
    again = True
    try:
        waker = hub.expect_wake(owner)
        while again or clock() < deadline:
            waker.clear()
            ask = partial(_ask, backend, commands)
            sent, replies = yield from outlasting(ask, commands[0].name, waker, deadline if outlast else 0)
            granted = [index for index, reply in enumerate(replies) if reply.status is Status.APPLIED]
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


def _ask(backend: Backend, commands: Sequence[Acquire]) -> Flow[tuple[float, list[Reply]]]:
    """Sends the `Acquire` commands. Returns the time of sending, on the backend's clock, and their replies."""
    if lifecycle.is_exiting():
        raise Unavailable(f"Stopped waiting for {commands[0].name!r}: the process is exiting.")
    sent = backend.clock.monotonic()
    return sent, (yield commands)


def _holder(backend: Backend, lease: str) -> Flow[str]:
    """Returns a sentence for an error message that says who holds the lease, or "" if the backend fails."""
    try:
        reply: Reply = yield Inspect(lease)
    except DRefError:
        return ""
    if reply.lease is None:
        return "It is free now."
    info = lock_info_of(reply.lease)
    if not info.held:
        return "It has no holder, but its at_least period is not over, or other callers are ahead in the queue."
    own = renewer_of(backend).find(lease, reply.lease.owner)
    if own is not None and own.thread == threading.get_ident() and asyncio._get_running_loop() is None:
        return (
            f"This thread holds it itself, {describe_acquisition(info)}. "
            "Release it first; inside atomic(), end that transaction. "
            "With reentrant=True, a `with` block shares the lock if the blocks around it hold all of its names."
        )
    return f"It is held by {describe_holder(info)}."


def is_trusted(backend: Backend, sent: float, ttl: float) -> bool:
    """Whether a lease requested at `sent` cannot have expired yet, allowing for `MARGIN`. Replies can arrive late."""
    return backend.clock.monotonic() < sent + ttl * (1 - MARGIN)


def until_recheck(replies: list[Reply], deadline: float) -> float:
    """Returns the seconds until a lease in `replies` may be free, but at most `RECHECK` and not past `deadline`."""
    lefts = [max(reply.left / 1e6, SOONEST) for reply in replies if reply.left is not None]
    return min(RECHECK, *lefts, max(deadline - clock(), 0))


def release_grant(backend: Backend, grant: Grant, *, is_cancelled: bool) -> Flow[None]:
    """Releases a lease that has no handle. The renewal thread does it if the call was cancelled, or if this fails.

    `sys.exception()` can't replace `is_cancelled`: it also shows an earlier cancellation that the user's code handles.
    """
    if is_cancelled:  # the caller's own timeout must hold, even if the server is silent
        release_all_soon(backend, [grant.lease], grant.owner)
        return
    release = Release(grant.lease, grant.owner)
    try:
        yield release
    except DRefError:  # the caller's result is unaffected
        renewer_of(backend).retry_release(release)
    except BaseException:
        renewer_of(backend).release_soon(release)
        raise


def release_all_soon(backend: Backend, leases: Iterable[str], owner: str) -> None:
    for lease in leases:
        renewer_of(backend).release_soon(Release(lease, owner))


def explained(error: DRefError, what_was_done: str) -> DRefError:
    """Returns an error of the same type that begins with `what_was_done`, and does not say that nothing was changed."""
    reason = cause_of(error)
    if isinstance(error, OutcomeUnknown):  # its advice is for a change that nobody retries
        reason = "the change was not confirmed."
    return with_message(error, f"{what_was_done} The backend's error: {reason}")
