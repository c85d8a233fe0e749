"""Follows a chain of calls through `sync_to_async` and `async_to_sync`.

A lock must know which threads work for its block, who waits for whom, and whether async code runs inside a database
transaction. asgiref has no hook for that, so both calls are wrapped: `async_to_sync` by `install()`, `sync_to_async`
from the first block on. Outside of blocks and transactions they do what they did.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import weakref
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, partial, wraps
from typing import Any, Final, TypeAlias

from asgiref.sync import AsyncToSync, SyncToAsync
from django.conf import settings
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from .transaction_end import before_every_commit, open_transactions

Place: TypeAlias = "tuple[threading.Thread, asyncio.Task[Any] | None]"


# --- who waits for whom ---------------------------------------------------------------------------------------------

_callers: Final[dict[Place, tuple[Place, ...]]] = {}


def here() -> Place:
    """The current thread and, inside a loop, the task. Not their ids, because ids are reused."""
    if asyncio._get_running_loop() is None:
        return threading.current_thread(), None
    return threading.current_thread(), asyncio.current_task()


def call_chain() -> tuple[Place, ...]:
    """This place, then those that have called it through `sync_to_async`, `async_to_sync` and `asyncio.wait_for`."""
    chain = [here()]
    thread, task = chain[0]
    while task is not None and (task := _waiting_for(task)) is not None and (thread, task) not in chain:
        chain.append((thread, task))
    return (*chain, *_callers.get(chain[-1], ()))


def _waiting_for(task: Any) -> asyncio.Task[Any] | None:
    """The task that awaits `wait_for(task)`. From Python 3.12 on, `wait_for` runs a coroutine in the caller's task."""
    if sys.version_info >= (3, 12):
        return None
    for callback, _ in getattr(task, "_callbacks", None) or ():
        if isinstance(callback, partial) and callback.func is vars(asyncio.tasks)["_release_waiter"]:
            for wake, _ in getattr(callback.args[0], "_callbacks", None) or ():
                if isinstance(waiting := getattr(wake, "__self__", None), asyncio.Task):
                    return waiting
    return None


@contextmanager
def _called_by(chain: tuple[Place, ...]) -> Iterator[None]:
    place = here()
    before = _callers.get(place)  # a thread that waits in `async_to_sync` runs further calls meanwhile
    _callers[place] = chain
    try:
        yield
    finally:
        if before is None:
            del _callers[place]
        else:
            _callers[place] = before


# --- the threads that work for a block ------------------------------------------------------------------------------


class ThreadCall(Future[None]):
    """One call of `sync_to_async`. It is done when its function has returned, or can no longer begin."""

    def __init__(self) -> None:
        super().__init__()
        self.task = asyncio.current_task()
        """The task that awaits it; None when that has given up."""
        self.place: Place | None = None

    def is_abandoned(self) -> bool:
        task = self.task
        return task is None or task.cancelling() > 0


class Block:
    """Collects the calls of `sync_to_async` that are made between `open` and `close`, also by tasks started there."""

    def __init__(self) -> None:
        self.place = here()
        self.is_open = True
        self.calls: set[ThreadCall] = set()

    def open(self) -> None:
        _follow_blocks()
        _blocks.set((*map(weakref.ref, blocks()), weakref.ref(self)))
        _guard_commits()

    def close(self, error: BaseException | None) -> None:
        """Removes the calls that no longer belong to this block.

        After a normal end, that is each call that a task still awaits: the body has left that task running on purpose.
        Nor is it when a generator is closed: such calls are those of the code that iterated over it.
        """
        self.is_open = False
        # No `reset`: a generator may be closed in another context than the one that entered.
        _blocks.set(tuple(weakref.ref(block) for block in blocks() if block is not self))
        if self.calls and (error is None or isinstance(error, GeneratorExit)):
            self.calls.difference_update([call for call in list(self.calls) if not call.is_abandoned()])

    def covers(self, chain: Sequence[Place]) -> bool:
        """Whether the code with this `call_chain` is the block's body, or was called by it."""
        return self.place in chain and self.has_work_in(chain)

    def has_work_in(self, chain: Sequence[Place]) -> bool:
        """Whether code that was started in the block, and has this `call_chain`, still works for it."""
        return self.is_open or any(call.place in chain for call in list(self.calls))

    def is_running_elsewhere(self) -> bool:
        """Whether a thread other than the caller's may still work for the block."""
        thread = self.place[0]
        return bool(self.calls) or (thread is not threading.current_thread() and thread.is_alive())

    def check_commit(self) -> None:
        """Raises if the database transactions of the block's work must not commit any more."""


_blocks: Final[ContextVar[tuple[weakref.ref[Block], ...]]] = ContextVar("dref_blocks", default=())
"""Weak, because a block holds locks, and a lock that nothing refers to is released."""


def blocks() -> list[Block]:
    """The blocks that the current code was started in and that still have work, the outermost first."""
    return [block for each in _blocks.get() if (block := each()) is not None and (block.is_open or block.calls)]


def _guard_commits(**_: object) -> None:
    """Called where work for a block begins in a thread, and when a thread connects to a database."""
    if _blocks.get() and settings.configured:
        before_every_commit(_check_commit)


def _check_commit() -> None:
    for block in blocks():
        if block.has_work_in(call_chain()):
            block.check_commit()


def after(calls: Sequence[ThreadCall], callback: Callable[[], None]) -> None:
    """Calls `callback` when all calls are done: now, in the thread of the last one, or in the loop that cancels it."""
    running = [call for call in calls if not call.done()]
    if running:
        running.pop().add_done_callback(lambda _: after(running, callback))
    else:
        callback()


# --- the transactions around async code -----------------------------------------------------------------------------


class Transactions:
    """The open database transactions of one thread."""

    def __init__(self, connections: list[BaseDatabaseWrapper]) -> None:
        self.connections = connections
        self.thread = threading.current_thread()
        self.is_lent = False
        """True while the thread waits in `async_to_sync`."""
        self._later: list[Callable[[], None]] = []

    def in_own_thread(self, function: Callable[[], None]) -> None:
        """Calls a function that changes the connections: now, or when `async_to_sync` returns."""
        if self.is_lent:
            self._later.append(function)
        else:
            function()

    def catch_up(self) -> None:
        self.is_lent = False
        while self._later:
            self._later.pop(0)()


_lent: Final[ContextVar[Transactions | None]] = ContextVar("dref_transactions", default=None)


def own_transactions() -> Transactions | None:
    """The transactions that blocking code runs in."""
    connections = open_transactions() if settings.configured else []
    return Transactions(connections) if connections else None


def lent_transactions() -> Transactions | None:
    """The transactions of the thread that waits for this code in `async_to_sync`. The async ORM runs in them."""
    lent = _lent.get()
    if lent is None or not lent.is_lent:
        return None
    return lent if asyncio._get_running_loop() is not None or lent.thread is threading.current_thread() else None


# --- the wrappers ---------------------------------------------------------------------------------------------------


@cache
def install() -> None:
    """Cannot wait for the first lock: by then a call inside `atomic()` may be under way, unnoticed."""
    to_sync: Any = AsyncToSync
    to_sync.__call__ = _following_into_task(to_sync.__call__)


@cache
def _follow_blocks() -> None:
    to_async: Any = SyncToAsync
    to_async.__call__ = _following_into_thread(to_async.__call__)
    connection_created.connect(_guard_commits)


def _following_into_thread(original: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    @wraps(original)
    async def wrapper(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        __traceback_hide__ = True
        if not _blocks.get():
            return await original(self, *args, **kwargs)
        call, chain = ThreadCall(), call_chain()

        def run(*args: Any, **kwargs: Any) -> Any:
            if not call.set_running_or_notify_cancel():
                return None  # cancelled in the executor's queue: nobody waits for it, and its locks may be free
            try:
                call.place = here()
                _guard_commits()
                with _called_by(chain):
                    return self.func(*args, **kwargs)
            finally:
                call.set_result(None)

        for calls in [block.calls for block in blocks() if block.is_open]:
            calls.add(call)
            call.add_done_callback(calls.discard)
        try:
            return await original(_copy(self, func=run), *args, **kwargs)
        finally:
            call.task = None
            call.cancel()  # has an effect only if the function has not begun

    return wrapper


def _following_into_task(original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def wrapper(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        __traceback_hide__ = True
        transactions = own_transactions()
        if transactions is None and not _blocks.get() and _lent.get() is None:
            return original(self, *args, **kwargs)
        chain = call_chain()

        async def run(body: Awaitable[Any]) -> Any:
            before = _lent.set(transactions)
            try:
                with _called_by(chain):
                    return await body
            finally:
                _lent.reset(before)
                if transactions is not None:
                    transactions.is_lent = False  # here, so that a task that lives on cannot race with the commit

        def start(*args: Any, **kwargs: Any) -> Awaitable[Any]:
            return run(self.awaitable(*args, **kwargs))

        try:
            if transactions is not None:
                transactions.is_lent = True
            return original(_copy(self, awaitable=start), *args, **kwargs)
        finally:
            if transactions is not None:
                transactions.catch_up()

    return wrapper


def _copy(bridge: Any, **changes: Any) -> Any:
    """One object of asgiref serves many calls at once, so it is not changed itself."""
    other = object.__new__(type(bridge))
    vars(other).update(vars(bridge), **changes)
    return other
