"""The locks that a thread keeps until its database transactions commit or roll back.

Later blocks of these transactions adopt a kept lock. Under `async_to_sync` several tasks may want it at once. The
server would let them wait until the commit, so they take turns here.
"""

import threading
import weakref
from asyncio import CancelledError
from collections.abc import Callable
from functools import partial
from typing import Final

from dref_django.backends.flows import Flow, Pause
from dref_django.core.clock import clock
from dref_django.core.concurrency.waker import Waker
from dref_django.core.hooks import call_chain, transaction_end
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.exceptions import LockLost, LockTimeout
from dref_django.locks.handle import LockHandle
from dref_django.locks.scope import Key, LockScope, refuse_commit_if_lost


def rivals(lease: str) -> tuple[str, ...]:
    """Returns the names of the leases whose holders block a caller that wants the lease named `lease`.

    A read lock is blocked only by its write lock. Here, all readers share the write lock's name plus `GROUP_SEPARATOR`.
    """
    shared = lease.endswith(GROUP_SEPARATOR)
    return (lease.removesuffix(GROUP_SEPARATOR),) if shared else (lease, lease + GROUP_SEPARATOR)


class _Ticket:
    """A `with` block's place in the queue for a lock. Async tasks that share a database transaction queue locally."""

    def __init__(self, scope: LockScope, key: Key) -> None:
        self.scope = weakref.ref(scope)
        self.key = key
        self.waker: Waker | None = None
        """Wakes the `with` block while it waits for its turn; None at other times."""


class KeptLocks:
    """The locks that one thread holds until its database transactions end.

    As in `renewal.py`, each change is one atomic operation, so there is no mutex.
    """

    def __init__(self) -> None:
        self.handles: dict[Key, tuple[LockHandle, ...]] = {}
        """The kept handles of each lock. Only a semaphore can have several."""
        self._queue: list[_Ticket] = []

    def find(self, key: Key, *, unused: bool) -> LockHandle | None:
        """Returns the transaction's handle of the lock `key` that can be reused soonest, or None.

        `unused` skips the handles that another task is using.
        """
        used = [held for scope in self._others(list(self._queue)) for held in scope.handles] if unused else []
        handles = [held for held in self.handles.get(key, ()) if held.remaining() > 0 and held not in used]
        return min(handles, key=LockHandle.kept_for, default=None)

    def keep(self, scope: LockScope, transactions: call_chain.Transactions, release: Callable[[bool], None]) -> None:
        """Keeps the locks that a `with` block has acquired until the database transactions end.

        Calls `release(may_block)` once they have ended and the `sync_to_async` calls under those locks have returned.
        """
        if not scope.owned:
            return
        kept = [(key, held) for key, held in zip(scope.keys, scope.handles, strict=True) if held in scope.owned]

        def ended(may_block: bool) -> None:
            for key, held in kept:
                if others := tuple(other for other in self.handles.pop(key, ()) if other is not held):
                    self.handles[key] = others
            users = [user for ticket in list(self._queue) if (user := ticket.scope()) is not None]
            users = [user for user in users if any(held in scope.owned for held in user.handles)]
            call_chain.after(
                [call for user in (scope, *users) for call in list(user.calls)], partial(release, may_block)
            )

        # Hooks from inside the block find the lock free: they may start a task that needs it, or wait for one.
        hook = partial(transaction_end.after_all, transactions.connections, ended, behind=scope.earlier_hooks)
        transactions.in_own_thread(hook)
        for key, held in kept:
            if not held.released:  # it is, if the connection was closed during the block
                self.handles[key] = (*self.handles.get(key, ()), held)

    # --- turns ----------------------------------------------------------------------------------------------------

    def take_turn(self, scope: LockScope, key: Key, holders: int, deadline: float) -> Flow[None]:
        """Waits for the caller's turn at a lock, among the async tasks that share a database transaction.

        `holders` is how many may hold the lock at once. Call `end_turn` afterwards, also on errors.
        """
        ticket, (using, lease) = _Ticket(scope, key), key
        keys = [(using, rival) for rival in rivals(lease)]
        self._queue.append(ticket)
        while True:
            ticket.waker = waker = Waker()
            queue = list(self._queue)
            if len(self._others([each for each in queue[: queue.index(ticket)] if each.key in keys])) < holders:
                break
            if clock() >= deadline:
                kind, _, name = lease.removesuffix(GROUP_SEPARATOR).partition(":")
                raise LockTimeout(f"{kind} {name!r} was not free in time. Another task of this transaction holds it.")
            yield Pause(min(deadline - clock(), threading.TIMEOUT_MAX), waker)
        ticket.waker = None
        self._wake()

    def end_turn(self, scope: LockScope) -> None:
        for ticket in list(self._queue):
            if ticket.scope() is scope:
                self._queue.remove(ticket)
        self._wake()

    def _wake(self) -> None:
        """Wakes, for each lock, the first of the transaction's tasks that waits for it. That task wakes the next."""
        for waker in {ticket.key: waker for ticket in self._queue[::-1] if (waker := ticket.waker)}.values():
            waker.set()

    def _others(self, tickets: list[_Ticket]) -> list[LockScope]:
        chain = call_chain.call_chain()
        return [scope for ticket in tickets if (scope := ticket.scope()) is not None and not scope.covers(chain)]


def check_at_commit(scope: LockScope, error: BaseException | None, transactions: call_chain.Transactions) -> None:
    """Makes `transactions` fail at their commit if a lock that they keep for a finished `with` block is lost by then.

    Does nothing if that block, `scope`, reports the loss itself by raising `LockLost`.
    """
    if scope.loss() is not None and (error is None or isinstance(error, LockLost | CancelledError)):
        return  # the block raises `LockLost`, so its caller decides about the transactions
    require_at_commit(scope.handles, transactions)


def require_at_commit(handles: tuple[LockHandle, ...], transactions: call_chain.Transactions) -> None:
    """Makes `transactions` fail at their commit if one of these locks is lost by then."""
    check = partial(refuse_commit_if_lost, handles)
    transactions.in_own_thread(partial(transaction_end.before_commit, transactions.connections, check))


_kept_locks: Final[weakref.WeakKeyDictionary[threading.Thread, KeptLocks]] = weakref.WeakKeyDictionary()


def kept_locks_of(thread: threading.Thread) -> KeptLocks:
    return _kept_locks.get(thread) or _kept_locks.setdefault(thread, KeptLocks())


def current_kept_locks() -> KeptLocks | None:
    """Returns the tracker of the locks that the caller's database transaction holds. May be None if it holds none."""
    if (lent := call_chain.lent_transactions()) is not None:
        return kept_locks_of(lent.thread)
    kept_locks = _kept_locks.get(threading.current_thread())
    return kept_locks if kept_locks is not None and kept_locks.handles else None
