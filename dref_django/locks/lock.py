"""Provides named locks for the whole cluster.

`lease.py` acquires a lock's lease, `renewal.py` renews it, `scope.py` tracks `with` blocks, `until_commit.py` keeps
locks for transactions, and `decorator.py` guards functions. docs/guide/locks.md explains how a lock can be lost.
"""

from __future__ import annotations

import logging
import math
import sys
import threading
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Generic,
    Literal,
    ParamSpec,
    TypeAlias,
    TypedDict,
    TypeGuard,
    TypeVar,
    Unpack,
    overload,
)

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.backends.base import Backend
from dref_django.backends.recipes import Flow, adrive, brief_if_cancelled, drive, is_in_loop
from dref_django.core.clock import Duration, clock, seconds
from dref_django.core.commands import Release, Reply
from dref_django.core.concurrency.user_functions import checked_callback
from dref_django.core.concurrency.waker import Waker
from dref_django.core.hooks import call_chain
from dref_django.core.process.lifecycle import current_pid
from dref_django.exceptions import DRefError, LockLost, LockTimeout
from dref_django.streams.outages import outlasting

from .deadlocks import watching
from .decorator import decorated, is_name_function
from .handle import LockHandle, hold, notify_lost
from .inspection import this_holder_json
from .lease import DEFAULT_TTL, MIN_TTL, Grant, acquire_lease, release_all_soon
from .names import is_row, lock_name
from .scope import Blocks, LockScope
from .until_commit import KeptLocks, check_at_commit, current_kept_locks, kept_locks_of

logger = logging.getLogger("dref_django")

call_chain.install()  # for programs without the app; with it, `ready()` does so before the first call

P = ParamSpec("P")
R = TypeVar("R")


class Setting:
    def __repr__(self) -> str:
        return "LOCK_TIMEOUT"


SETTING: Final = Setting()
Timeout = Duration | Setting | None
Otherwise = Literal["raise", "skip"]
if TYPE_CHECKING:
    from django.db.models import Model
    from typing_extensions import TypeVar as TypeVarWithDefault

    OtherwiseT = TypeVarWithDefault("OtherwiseT", bound=Otherwise, default=Literal["raise"])
else:
    OtherwiseT = TypeVar("OtherwiseT")
"""Lets type checkers see that a function decorated with `otherwise="skip"` may return None."""
Name: TypeAlias = "str | Model | Callable[..., str | Model]"


class LockOptions(TypedDict, Generic[OtherwiseT], total=False):
    """The keyword options of `Lock` and of the classes built on it."""

    ttl: Duration
    timeout: Timeout
    on_lost: Callable[[], Any] | None
    at_least: Duration
    reentrant: bool
    otherwise: OtherwiseT
    using: str


class Lock(Generic[OtherwiseT]):
    """A named mutual exclusion for the whole cluster; context manager (`with`, `async with`) and decorator::

        billing = Lock("billing", ttl=30, timeout=5)
        with billing as held:
            held.check()  # raises LockLost if the lease was lost

    - names: one, or several that are taken together in a fixed order. A saved row stands for its model and primary
      key, "shop.order:7". A decorator may name arguments of its function, `@lock("order:{order_id}")`, or compute the
      name or row, `@lock(lambda order: order)`; without a name it takes module.function.
    - `ttl`: the lease in seconds, 1 or more. It is renewed as long as the block runs. Others wait at most this long
      when this process dies. All durations may be timedeltas, or text such as "5 min".
    - `timeout`: seconds to wait for the lock; 0 tries once; None waits for ever; default the setting LOCK_TIMEOUT.
      Raises `LockTimeout` (a `TimeoutError`) after that time.
    - `on_lost`: called without arguments on the process's callback thread.
    - `at_least`: seconds for which the lock stays taken from its acquisition, even if the block ends earlier. A crash
      still frees it after `ttl`.
    - `reentrant`: a block may be entered inside another block of the same name, also through `sync_to_async` and
      `async_to_sync`. The outer block's `ttl`, `at_least` and `on_lost` count.
    - `otherwise`: what a decorated function does when the lock is not free in time: "raise", or "skip" (returns None).
    - `using`: the alias in `DREF_BACKENDS`.

    One object may be entered by many threads and tasks at once; each gets a handle of its own. The lock stays
    taken while a cancelled `sync_to_async` call of the block still runs. Inside `transaction.atomic()`, also through
    `async_to_sync`, it is kept until the outermost open transaction has ended; taking the same name again meanwhile
    reuses the held lock, once its `at_least` is over.
    """

    kind = "lock"
    _holders = 1

    def __init__(
        self,
        *names: Name,
        ttl: Duration = DEFAULT_TTL,
        timeout: Timeout = SETTING,
        on_lost: Callable[[], Any] | None = None,
        at_least: Duration = 0.0,
        reentrant: bool = False,
        otherwise: OtherwiseT = "raise",  # type: ignore[assignment]
        using: str = conf.DEFAULT_ALIAS,
    ) -> None:
        self.name_function = names[0] if len(names) == 1 and _is_function(names[0]) else None
        """Computes the name of a decorated function's lock from its arguments."""
        self.names = () if self.name_function else tuple(sorted({lock_name(name) for name in names}))
        self.ttl = seconds("ttl", ttl, MIN_TTL)
        self.timeout = timeout if timeout is None or isinstance(timeout, Setting) else seconds("timeout", timeout, 0)
        self.at_least = seconds("at_least", at_least, 0)
        self.using = using
        self.on_lost = None if on_lost is None else checked_callback("on_lost", on_lost)
        self.reentrant = reentrant
        if otherwise not in ("raise", "skip"):
            raise ValueError(f'otherwise must be "raise" or "skip", not {otherwise!r}')
        self.otherwise: OtherwiseT = otherwise
        self._blocks: Blocks[LockScope] = Blocks()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(map(repr, self.names))}, ttl={self.ttl:g})"

    @overload
    def __call__(self: Lock[Literal["raise"]], function: Callable[P, R]) -> Callable[P, R]: ...
    @overload
    def __call__(
        self: Lock[Literal["skip"]], function: Callable[P, Coroutine[Any, Any, R]]
    ) -> Callable[P, Coroutine[Any, Any, R | None]]: ...
    @overload
    def __call__(self: Lock[Literal["skip"]], function: Callable[P, R]) -> Callable[P, R | None]: ...
    def __call__(self, function: Callable[P, Any]) -> Callable[P, Any]:
        return decorated(self, function)

    def renamed(self, name: str | Model, *more: str) -> Lock[OtherwiseT]:
        """Returns a copy of this lock with other names and no open blocks."""
        other = object.__new__(type(self))
        names = tuple(sorted({lock_name(each) for each in (name, *more)})) if more else (lock_name(name),)
        vars(other).update(vars(self), names=names, name_function=None, _blocks=Blocks())
        return other

    def lease(self, name: str) -> str:
        """Returns the name under which the back end keeps the lease of the lock `name`.

        :meta private:
        """
        return f"{self.kind}:{name}"

    # --- handles ------------------------------------------------------------------------------------------------

    def acquire(self, timeout: Timeout = SETTING) -> LockHandle:
        """Takes the lock and returns its handle, which is renewed until `release(held)`. The lock must have one name.

        Keep the handle: a lock whose handle is dropped is released. Handles ignore transactions: `release` frees the
        lock at once. A handle may be passed to another thread.
        """
        self._only_name()
        (held,) = drive(self._backend(), self._acquire(self._limit(timeout)))
        return held

    async def aacquire(self, timeout: Timeout = SETTING) -> LockHandle:
        """The async version of `acquire`."""
        self._only_name()
        (held,) = await adrive(self._backend(), self._acquire(self._limit(timeout)))
        return held

    def release(self, held: LockHandle) -> None:
        """Releases the handle. Idempotent; raises `LockLost` when it was not held to the end."""
        drive(held.backend, self._release((held,), strict=True))

    async def arelease(self, held: LockHandle) -> None:
        """The async version of `release`."""
        await adrive(held.backend, self._release((held,), strict=True))

    def _acquire(self, timeout: float, names: Sequence[str] = ()) -> Flow[tuple[LockHandle, ...]]:
        """Takes these names (all of the lock's when none are given), or none of them."""
        backend = self._backend()
        deadline = clock() + timeout
        taken: list[LockHandle] = []
        grant: Grant | None = None
        try:
            for name in names or self._names():
                left = max(deadline - clock(), 0) if taken else timeout
                attempt = partial(self._grant, backend, name, left)
                flow = attempt() if left < math.inf else outlasting(attempt, self.lease(name), Waker())
                if left and self._holders == 1 and (taken or call_chain.blocks() or current_kept_locks()):
                    flow = watching(backend, flow, self.lease(name), partial(self._held_meanwhile, taken), left)
                grant = yield from flow
                taken.append(hold(backend, name, grant, self.ttl))
            if self.on_lost is not None:
                notify = notify_lost(self.on_lost)
                for handle in taken:
                    handle.when_lost(notify)
            if len(taken) > 1:
                for handle in taken:
                    handle.check()  # the first may have been lost while the last was waited for
            for handle in taken:
                yield from self._acquired(handle)
                handle.at_least = self.at_least
        except BaseException:
            for handle in taken:
                handle.release_soon()
            if grant is not None:  # the last grant may have no handle yet
                release_all_soon(backend, [grant.lease], grant.owner)
            raise
        return tuple(taken)

    def _held_meanwhile(self, taken: Sequence[LockHandle]) -> list[str]:
        """The leases on this back end that stay taken for as long as the caller waits."""
        keys = [] if (kept_locks := current_kept_locks()) is None else list(kept_locks.handles)
        keys += [key for scope in _surrounding() for key in scope.keys]
        return [lease for using, lease in keys if using == self.using] + [self.lease(held.name) for held in taken]

    def _grant(self, backend: Backend, name: str, timeout: float) -> Flow[Grant]:
        """Acquires the lease that makes the caller a holder. Other kinds of locks override this."""
        return self._acquire_lease(backend, self.lease(name), timeout)

    def _acquired(self, handle: LockHandle) -> Flow[None]:
        """A hook for subclasses that runs before the block begins. If it raises, the lock is released."""
        yield from ()

    def _acquire_lease(self, backend: Backend, lease: str, timeout: float, owner: str = "") -> Flow[Grant]:
        meta, name_holder = self._meta(), self.otherwise == "raise"
        return acquire_lease(
            backend, lease, ttl=self.ttl, timeout=timeout, meta=meta, owner=owner, name_holder=name_holder
        )

    def _release(self, handles: Sequence[LockHandle], *, strict: bool) -> Flow[None]:
        """Releases all handles in one batch. Unless `strict`, a back-end error is only logged."""
        releases: dict[LockHandle, Release] = {}
        try:
            for handle in handles:
                if (release := handle.start_release()) is not None:
                    releases[handle] = release
            replies: list[Reply] = (yield [*releases.values()]) if releases else []
        except DRefError as error:
            if strict:
                raise
            logger.warning("dref: %s could not be released and will expire: %s", ", ".join(map(repr, handles)), error)
            return
        except BaseException:
            self._release_soon(handles)
            raise
        lost = list(handles)
        for handle, reply in zip(releases, replies, strict=True):
            if handle.finish_release(reply.existed):
                lost.remove(handle)
        if lost:
            raise lost[0].error()

    def _release_soon(self, handles: Sequence[LockHandle]) -> None:
        for handle in handles:
            handle.release_soon()

    def _release_late(self, handles: Sequence[LockHandle], may_block: bool = True) -> None:
        """Releases after the block has ended, when nobody is left to whom an error could be raised."""
        if not may_block or is_in_loop():
            self._release_soon(handles)
            return
        try:
            drive(handles[0].backend, self._release(handles, strict=False))
        except DRefError as error:
            logger.warning("dref: while %s was released after its block: %s", ", ".join(map(repr, handles)), error)

    # --- with ---------------------------------------------------------------------------------------------------

    def __enter__(self) -> LockHandle:
        scope = self._reentered() or drive(self._backend(), self._enter())
        handle = scope.handle()
        scope.open()
        self._blocks.enter(scope, sys._getframe(1))
        return handle

    def __exit__(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        scope = self._blocks.leave(self, sys._getframe(1))
        loss: LockLost | None = None
        try:
            if self._leave(scope, error, call_chain.own_transactions()):
                drive(scope.owned[0].backend, self._release(scope.owned, strict=False))
        except LockLost as lost:
            loss = lost
        except BaseException:  # for example, a task's time limit
            self._release_soon(scope.owned)
            raise
        _report(scope.loss() or loss, error)

    async def __aenter__(self) -> LockHandle:
        scope = self._reentered()
        if scope is None:
            scope = await adrive(self._backend(), self._enter())
            await scope.cancel_when_lost()
        scope.open()
        self._blocks.enter(scope, sys._getframe(1))
        return scope.handle()

    async def __aexit__(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        scope = self._blocks.leave(self, sys._getframe(1))
        ends_now = self._leave(scope, error, call_chain.lent_transactions())
        if scope.is_reentered:  # the outer block reports a loss
            return
        ours = await scope.was_cancelled(kind, error, traceback)
        loss = scope.loss()
        try:
            if ends_now:
                async with brief_if_cancelled(error):
                    await adrive(scope.owned[0].backend, self._release(scope.owned, strict=False))
        except LockLost as lost:
            loss = loss or lost
        if ours and loss is not None:
            raise loss from error
        _report(loss, error)

    def _enter(self) -> Flow[LockScope]:
        scope = LockScope()
        scope.keys = tuple((self.using, self.lease(name)) for name in self._names())
        kept_locks = current_kept_locks()
        if kept_locks is None:
            scope.handles = scope.owned = yield from self._acquire(self._limit())
            return scope
        scope.end_turn = kept_locks.end_turn
        try:
            yield from self._adopt(scope, kept_locks)
        except BaseException:
            kept_locks.end_turn(scope)
            raise
        return scope

    def _reentered(self) -> LockScope | None:
        """For a reentrant lock, a scope that shares the handles of the blocks that surround the caller."""
        if not self.reentrant:
            return None
        outer_scopes = _surrounding()
        if (own := self._blocks.innermost()) is not None:
            outer_scopes.append(own)
        held = {
            key: handle
            for outer in outer_scopes
            if outer.loss() is None
            for key, handle in zip(outer.keys, outer.handles, strict=True)
        }
        keys = tuple((self.using, self.lease(name)) for name in self._names())
        if not all(key in held for key in keys):
            return None
        scope = LockScope()
        scope.keys, scope.handles, scope.is_reentered = keys, tuple(held[key] for key in keys), True
        return scope

    def _leave(
        self, scope: LockScope, error: BaseException | None, transactions: call_chain.Transactions | None
    ) -> bool:
        """Ends the block. Returns whether the caller must release now; else that is done when its work is over."""
        scope.close(error)
        calls = list(scope.calls)
        if transactions is not None:
            check_at_commit(scope, error, transactions)
            kept_locks_of(transactions.thread).keep(scope, transactions, partial(self._release_late, scope.owned))
        elif calls and scope.owned:
            call_chain.after(calls, lambda: self._release_late(scope.owned))  # keeps the scope alive for `_reentered`
        if scope.end_turn is not None:
            call_chain.after(calls, partial(scope.end_turn, scope))
        return bool(scope.owned) and transactions is None and not calls

    # --- transactions -------------------------------------------------------------------------------------------

    def _adopt(self, scope: LockScope, kept_locks: KeptLocks) -> Flow[None]:
        """Reuses the locks that the transaction keeps, once `at_least` is over, and acquires the others."""
        deadline = clock() + self._limit()
        for key in scope.keys:
            yield from kept_locks.take_turn(scope, key, self._holders, deadline)
        while True:
            kept = {name: held for name in self.names if (held := self._kept_by_transaction(name)) is not None}
            adopted = {name: held for name, held in kept.items() if not held.kept_for()}
            missing = [name for name in self.names if name not in adopted]
            left = max(deadline - clock(), 0)
            wait = min([left, *(kept[name].kept_for() for name in missing if name in kept)])
            try:
                if missing:
                    scope.owned = yield from self._acquire(wait, missing)
            except LockTimeout:
                if wait == left:
                    raise
                continue
            handles = adopted | dict(zip(missing, scope.owned, strict=True))
            scope.handles = tuple(handles[name] for name in self.names)
            for held in adopted.values():
                held.acquired = held.backend.clock.monotonic()
                held.at_least = self.at_least
            return

    def _kept_by_transaction(self, name: str) -> LockHandle | None:
        """The handle for this name that is kept until the caller's transaction ends, if any."""
        return self._kept(self.lease(name))

    def _kept(self, lease: str) -> LockHandle | None:
        kept_locks = current_kept_locks()
        return None if kept_locks is None else kept_locks.find((self.using, lease), unused=self._holders > 1)

    # --- names and options --------------------------------------------------------------------------------------

    def _meta(self) -> str:
        """What inspection shows of the holder."""
        return this_holder_json(current_pid(), threading.current_thread().name)

    def _backend(self) -> Backend:
        return backends.get_backend(self.using)

    def _names(self) -> tuple[str, ...]:
        if not self.names:
            raise ValueError("lock() without a fixed name is a decorator; give it a name to use it in a with block.")
        return self.names

    def _only_name(self) -> None:
        if len(self._names()) > 1:
            raise ValueError(f"acquire() is for a lock of one name; enter {self!r} in a with block instead.")

    def _limit(self, timeout: Timeout = SETTING) -> float:
        """Seconds to wait; infinity: for ever."""
        if isinstance(timeout, Setting):
            timeout = self.timeout
        if isinstance(timeout, Setting):
            return self._backend().params.lock_timeout
        return math.inf if timeout is None else seconds("timeout", timeout, 0)


@overload
def lock(function: Callable[P, R], /) -> Callable[P, R]: ...


@overload
def lock(*names: str | Model, **options: Unpack[LockOptions[OtherwiseT]]) -> Lock[OtherwiseT]: ...


def lock(*names: Any, **options: Any) -> Any:
    """`Lock(...)`, or a decorator by itself: `@lock` guards a function under the name module.function::

        @lock("order:{order_id}", timeout=5)
        def ship(order_id):
            return f"shipped {order_id}"

        assert ship(7) == "shipped 7"

    `ttl`, `timeout`, `on_lost`, `at_least`, `reentrant`, `otherwise` and `using` are those of `Lock`.
    """
    if len(names) == 1 and not options and _is_function(names[0]) and not is_name_function(names[0]):
        return Lock()(names[0])
    return Lock(*names, **options)


def _is_function(name: object) -> TypeGuard[Callable[..., Any]]:
    return callable(name) and not is_row(name)


def _surrounding() -> list[LockScope]:
    """The blocks of locks that the caller is part of."""
    scopes = [block for block in call_chain.blocks() if isinstance(block, LockScope)]
    chain = call_chain.call_chain() if scopes else ()
    return [scope for scope in scopes if scope.covers(chain)]


def _report(loss: LockLost | None, error: BaseException | None) -> None:
    if loss is None:
        return
    if error is None:
        raise loss
    error.add_note(f"dref: {loss}")
