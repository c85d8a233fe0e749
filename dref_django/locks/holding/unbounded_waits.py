"""Detects deadlocks while a caller waits for a lock with `timeout=None`, a wait that nothing else would end or report.

The wait ends with an error if the caller holds the lock itself, and only the caller could release it. Inside a database
transaction, the wait may be part of a deadlock with a row lock, which neither we nor the database can see. So it is
logged.
"""

import logging
import math
import threading

from dref_django.backends.base import Backend
from dref_django.backends.flows import Flow
from dref_django.core.clock import clock
from dref_django.core.commands import Inspect, Reply
from dref_django.core.hooks import call_chain
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.exceptions import DRefError
from dref_django.locks.handle import LockHandle
from dref_django.locks.inspection import describe_acquisition, describe_holder, held_leases, lock_info_of
from dref_django.locks.leases.lease import RECHECK
from dref_django.locks.scope import Key, surrounding_scopes

from .deadlocks import Deadlock
from .until_commit import current_kept_locks, rivals
lazy from .base import BaseLock

logger = logging.getLogger("dref_django")


def is_in_transaction() -> bool:
    """Whether the caller's queries run inside `atomic()`. A `TestCase`'s transaction does not count."""
    return call_chain.own_transactions() is not None or call_chain.lent_transactions() is not None


class EndlessWait:
    """Checks one wait for a lock with `timeout=None` for deadlocks. `deadlocks.watching` calls `check` regularly."""

    def __init__(self, lock: BaseLock, backend: Backend, name: str, holders: int) -> None:
        self._lock = lock
        self._holders = holders  # how many callers may hold the lock at once
        self._name = name
        self._lease = lock.lease(name)
        self._began = clock()
        self._log_at = self._began + backend.params.lock_timeout

    def check(self) -> Flow[None]:
        try:
            yield from self._refuse_own_lock()
            if clock() >= self._log_at:
                yield from self._log_holder()
        except DRefError:
            return  # the wait goes on; its own next request reports the error

    def _refuse_own_lock(self) -> Flow[None]:
        keys = [(self._lock.using, lease) for lease in rivals(self._lease)]
        own = {held for key, held in _handles_of_caller() if key in keys and _lasts(held)}
        if len(own) < self._holders:
            return
        # One of them may have been broken, and its holder may not know yet.
        handles = list(own)
        replies: list[Reply] = yield [Inspect(held.lease) for held in handles]
        leases = [
            reply.lease
            for held, reply in zip(handles, replies, strict=True)
            if reply.lease is not None and reply.lease.owner == held.owner
        ]
        if len(leases) < self._holders:
            return
        raise Deadlock(
            f"Deadlock: this code would wait forever for {self._lock.kind} {self._name!r}, which it holds itself, "
            f"{describe_acquisition(lock_info_of(leases[0]))}. To nest `with` blocks of one lock, pass reentrant=True. "
            "Inside atomic(), a lock is held until the transaction ends."
        )

    def _log_holder(self) -> Flow[None]:
        if not is_in_transaction():
            self._log_at = math.inf
            return
        self._log_at = clock() + RECHECK  # in case no holder is found now
        # Readers and the holders of permits have leases of their own. The main lease may then be that of a waiter.
        main = self._lease.removesuffix(GROUP_SEPARATOR)
        holders = yield from held_leases(main + GROUP_SEPARATOR)
        if not holders:
            reply: Reply = yield Inspect(main)
            if reply.lease is None or not reply.lease.owner:
                return  # between two holders, or kept by `at_least`
            holders = [reply.lease]
        oldest = min(holders, key=lambda lease: lease.since)
        self._log_at = math.inf
        logger.warning(
            "dref: a transaction has waited %.0f s for %s %r, with timeout=None. It is held by %s. If that holder "
            "waits for a row that this transaction has written, both wait forever. Give the lock a timeout, or "
            "acquire it before the first write.",
            clock() - self._began,
            self._lock.kind,
            self._name,
            describe_holder(lock_info_of(oldest)),
            extra={"dref_event": "lock_wait", "dref_kind": self._lock.kind, "dref_name": self._name},
        )


def _handles_of_caller() -> list[tuple[Key, LockHandle]]:
    """Returns (key, handle) for each lock that the caller holds and that no other thread or task can release."""
    found: list[tuple[Key, LockHandle]] = []
    for scope in surrounding_scopes():
        if scope.ends_in_place:
            found += [(key, held) for key, held in zip(scope.keys, scope.handles, strict=True) if held in scope.owned]

    kept_locks = current_kept_locks()
    thread = threading.current_thread()
    if (lent := call_chain.lent_transactions()) is not None:
        thread = lent.thread
    # A transaction does not wait for a task that its async code has left running.
    if kept_locks is not None and (thread, None) in call_chain.call_chain():
        for key, handles in kept_locks.handles.copy().items():
            found += [(key, held) for held in handles]
    return found


def _lasts(held: LockHandle) -> bool:
    """Whether the lease is still held and has no `at_most` limit, so that it is renewed until it is released."""
    return held.remaining() > 0 and held.ends == math.inf
