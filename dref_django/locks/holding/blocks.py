"""The life of a lock's `with` block. Semaphores, read/write locks, elections and `once` have the same one.

1. The block gets a `LockScope` (`scope.py`), which has a `LockHandle` (`handle.py`) for each name. A handle is that of
   an outer block (`_reenter_block`), new (`_take_handles`), or kept by the caller's transaction (`_adopt_handles`).
2. `_open_block` records the block. Its body runs, while `renewal.py` renews the leases.
3. `_leave_block` decides when the new handles are released: now, when the database transaction has ended
   (`until_commit.py`), or when the block's last `sync_to_async` call has returned.
4. `_report_loss` tells the caller if a lock was lost meanwhile.

A task's time limit can interrupt any step. `_abandon_block` then ends the block without waiting, so each part of
`_leave_block` must be safe to repeat.

An open scope must not refer to its lock. If a limit strikes before `__exit__` can catch it, the leases are released
when the last reference to the lock is gone, and a cycle would delay that.
"""

import asyncio
import logging
import sys
from collections.abc import Sequence
from functools import partial
from types import FrameType
from typing import Any

from dref_django.backends.base import Backend
from dref_django.backends.flows import Flow, adrive, brief_if_cancelled, drive, is_in_loop
from dref_django.core.clock import clock
from dref_django.core.hooks import call_chain, own_hooks
from dref_django.core.hooks.call_chain import Transactions
from dref_django.exceptions import DRefError, LockLost, LockTimeout
from dref_django.locks.handle import LockHandle
from dref_django.locks.scope import Key, LockScope, OpenBlocks, ends_in_place, surrounding_scopes

from .base import BaseLock
from .until_commit import KeptLocks, check_at_commit, current_kept_locks, kept_locks_of

logger = logging.getLogger("dref_django")


class BlockLock(BaseLock):
    """The part of `Lock` that serves `with` and `async with`."""

    reentrant: bool
    _blocks: OpenBlocks[LockScope]

    def __enter__(self) -> LockHandle:
        scope = self._reenter_block()
        if scope is None:
            backend = self._backend()
            scope = drive(backend, self._take_handles(backend, self._meta()))
        try:
            return self._open_block(scope, sys._getframe(1))
        except BaseException as interruption:  # `__exit__` will not be called
            self._abandon_block(scope, interruption)
            raise

    def __exit__(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        scope = None
        lost_at_release: LockLost | None = None
        try:
            scope = self._blocks.ending(self, sys._getframe(1))
            must_release = self._leave_block(scope, error, call_chain.own_transactions())
            if must_release:
                try:
                    drive(scope.owned[0].backend, self._release(scope.owned, strict=False))
                except LockLost as lost:
                    lost_at_release = lost
        except BaseException as interruption:
            scope = scope or self._blocks.ending(self, sys._getframe(1))
            self._abandon_block(scope, interruption, call_chain.own_transactions())
            raise
        if loss := scope.loss() or lost_at_release:
            _report_loss(loss, error)

    async def __aenter__(self) -> LockHandle:
        scope = self._reenter_block()
        if scope is None:
            backend = self._backend()
            scope = await adrive(backend, self._take_handles(backend, self._meta()))
        try:
            if not scope.is_reentered:
                await scope.cancel_when_lost()  # from now on, losing the lock cancels the body
            return self._open_block(scope, sys._getframe(1))
        except BaseException as interruption:
            self._abandon_block(scope, interruption)
            raise

    async def __aexit__(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        scope = None
        try:
            scope = self._blocks.ending(self, sys._getframe(1))
            # Async code has no transaction of its own, but may run inside that of an `async_to_sync` caller.
            must_release = self._leave_block(scope, error, call_chain.lent_transactions())
            if scope.is_reentered:  # the outer block releases, and reports a loss
                return

            cancelled_by_loss = await scope.was_cancelled(kind, error, traceback)
            loss = scope.loss()
            if must_release:
                # A cancelled task waits only briefly for the release. After that the renewal thread finishes it.
                try:
                    async with brief_if_cancelled(error):
                        await adrive(scope.owned[0].backend, self._release(scope.owned, strict=False))
                except LockLost as lost:
                    loss = loss or lost
        except asyncio.CancelledError:  # it has interrupted `_release`, which leaves the rest to the renewal thread
            raise
        except BaseException as interruption:
            scope = scope or self._blocks.ending(self, sys._getframe(1))
            self._abandon_block(scope, interruption, call_chain.lent_transactions())
            raise
        if loss is None:
            return
        # A cancellation that the loss has caused becomes `LockLost`. Any other error stays what it is.
        if cancelled_by_loss:
            raise loss from error
        _report_loss(loss, error)

    # --- entering ---------------------------------------------------------------------------------------------------

    def _reenter_block(self) -> LockScope | None:
        """Returns the scope of a nested block if the lock is reentrant and outer blocks hold all its names."""
        if not self.reentrant:
            return None
        outer_scopes = surrounding_scopes()
        # The context may not show this thread's own block, for example inside `Context.run`.
        if (own := self._blocks.innermost()) is not None:
            outer_scopes.append(own)
        held: dict[Key, LockHandle] = {}
        for outer in outer_scopes:
            # Also not if they are released: a time limit can leave an inner block open after the outer one has ended.
            if all(handle.remaining() > 0 for handle in outer.handles):
                held.update(zip(outer.keys, outer.handles, strict=True))

        keys = self._keys()
        if not all(key in held for key in keys):
            return None
        scope = LockScope(keys)  # it owns no handle, so it releases none
        scope.handles = tuple(held[key] for key in keys)
        scope.is_reentered = True
        return scope

    def _take_handles(self, backend: Backend, meta: str) -> Flow[LockScope]:
        """Returns the scope of a new block. Each name is acquired, or reused if the database transaction holds it."""
        own_hooks.end_early()  # inside a commit hook, the locks of that transaction are released first
        scope = LockScope(self._keys())
        timeout = self._limit(backend)
        kept_locks = current_kept_locks()
        if kept_locks is None:
            scope.owned = yield from self._acquire(backend, self.names, timeout, meta, None)
            scope.handles = scope.owned
            return scope

        # The block is inside a database transaction that keeps locks, or that other tasks share. Those tasks share
        # its locks too, so they take turns at each one. `end_turn` lets the next task in.
        scope.end_turn = kept_locks.end_turn
        try:
            deadline = clock() + timeout
            for key in scope.keys:
                yield from kept_locks.take_turn(scope, key, self._holders, deadline)
            yield from self._adopt_handles(scope, backend, deadline, meta, kept_locks)
        except BaseException:
            self._release_soon(scope.owned)
            kept_locks.end_turn(scope)
            raise
        return scope

    def _adopt_handles(
        self, scope: LockScope, backend: Backend, deadline: float, meta: str, kept_locks: KeptLocks
    ) -> Flow[None]:
        """Fills `scope` with the lock's handles: reuses those that the database transaction holds, acquires the rest.

        Asking the server for a lock that the transaction holds would wait for the caller's own commit.
        """
        while True:
            left = max(deadline - clock(), 0)
            wait = left
            adopted: dict[str, LockHandle] = {}
            missing: list[str] = []
            for name in self.names:
                held = self._kept_by_transaction(name)
                if held is None:
                    missing.append(name)
                elif not (kept_for := held.kept_for()):
                    adopted[name] = held
                else:
                    # Its `at_least` is not over. Until then ask the server, where a semaphore may have another permit.
                    missing.append(name)
                    wait = min(wait, kept_for)
            try:
                if missing:
                    scope.owned = yield from self._acquire(backend, missing, wait, meta, kept_locks)
                break
            except LockTimeout:
                if wait == left:
                    raise
                # Only the wait for an `at_least` has ended, so the next round adopts that handle.

        handles = adopted | dict(zip(missing, scope.owned, strict=True))
        scope.handles = tuple(handles[name] for name in self.names)
        # An adopted lock counts as newly acquired: this block's `at_least` begins now.
        for held in adopted.values():
            held.acquired = held.backend.clock.monotonic()
            held.at_least = self.at_least
            # So does its `at_most`, unless that of an earlier block ends sooner. A renewal tells the server.
            if self.at_most is not None and held.acquired + self.at_most < held.ends:
                held.renew_at = 0.0
                held.end_at(held.acquired + self.at_most)

    def _kept_by_transaction(self, name: str) -> LockHandle | None:
        """Returns the current transaction's handle of the lock `name`, or None. Read/write locks override this."""
        return self._kept(self.lease(name))

    def _kept(self, lease: str) -> LockHandle | None:
        """Returns a reusable handle of this lease that the caller's database transaction holds, or None."""
        kept_locks = current_kept_locks()
        if kept_locks is None:
            return None
        # Several tasks can be inside a semaphore at once, and each needs a permit of its own.
        return kept_locks.find((self.using, lease), unused=self._holders > 1)

    def _keys(self) -> tuple[Key, ...]:
        """Returns a unique key, (backend alias, lease name), for each name that was passed to this lock."""
        return tuple([(self.using, self.lease(name)) for name in self._names()])

    def _limit(self, backend: Backend) -> float:
        """Returns the seconds to wait for the lock. `Lock` implements this."""
        raise NotImplementedError

    def _open_block(self, scope: LockScope, frame: FrameType) -> LockHandle:
        """Records the block whose `with` statement runs in `frame`. Returns the value for its `as`."""
        scope.ends_in_place = ends_in_place(frame)
        scope.open()
        # The frame is noted because a generator may leave its block in another thread or task.
        self._blocks.add(scope, frame)
        return scope.handle()

    # --- leaving ----------------------------------------------------------------------------------------------------

    def _leave_block(self, scope: LockScope, error: BaseException | None, transactions: Transactions | None) -> bool:
        """Ends the block. Returns True if the caller must release its handles now; else schedules any release."""
        self._blocks.discard(scope)
        scope.close(error)
        # A cancellation ends an `await`, but not the `sync_to_async` call behind it, which still needs the lock.
        running_calls = list(scope.calls)

        must_release = False
        if transactions is not None:
            # The next holder must see the block's rows, so the transaction keeps the locks until it ends.
            check_at_commit(scope, error, transactions)
            kept_locks_of(transactions.thread).keep(scope, transactions, partial(self._release_late, scope.owned))
        elif scope.owned and running_calls:
            # The lambda keeps the scope alive, so that those calls can still enter a reentrant lock.
            call_chain.after(running_calls, lambda: self._release_late(scope.owned))
        elif scope.owned:
            must_release = True

        # Let in the next task of the same transaction.
        if scope.end_turn is not None:
            call_chain.after(running_calls, partial(scope.end_turn, scope))
        return must_release

    def _abandon_block(self, scope: LockScope, error: BaseException, transactions: Transactions | None = None) -> None:
        """Ends the block without waiting, after `error` has interrupted its entry or exit at any point.

        The error's traceback may keep `scope` alive for long, as in an idle Celery worker. An open scope would keep its
        locks renewed, and share them with reentrant blocks even after their release.
        """
        if self._leave_block(scope, error, transactions):
            self._release_soon(scope.owned)

    def _release_late(self, handles: Sequence[LockHandle], may_block: bool = True) -> None:
        """Releases handles after their `with` block has ended. Logs errors, since no caller is left to catch them.

        A finalizer (`may_block` is false) or an event loop must not wait, so there the renewal thread releases.
        """
        if not may_block or is_in_loop():
            self._release_soon(handles)
            return
        try:
            drive(handles[0].backend, self._release(handles, strict=False))
        except DRefError as error:
            logger.warning("dref: while %s was released after its block: %s", ", ".join(map(repr, handles)), error)


def _report_loss(loss: LockLost, error: BaseException | None) -> None:
    """Raises `loss` at the end of a `with` block. If the body has raised `error`, only adds a note to that error."""
    if error is None:
        raise loss
    error.add_note(f"dref: {loss}")
