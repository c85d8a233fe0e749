"""Calls back when the open database transactions end, by commit, rollback or a closed connection.

Django has `on_commit`, but no hook before a commit and none for a rollback. Ours stand in its list of commit hooks, and
`_Wrappers` look for them there. Only a connection object that gets a hook is wrapped, never its class. A hook that is
dropped in any other way, as with the connection of a thread that has ended, is finalized.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from dref_django.core.concurrency.mutex import new_mutex

_WRAPPED: Final = (
    "commit",
    "rollback",
    "close",
    "savepoint_commit",
    "savepoint_rollback",
    "run_and_clear_commit_hooks",
)


def open_transactions() -> list[BaseDatabaseWrapper]:
    """This thread's connections that are inside `atomic()`. A `TestCase`'s own transaction does not count."""
    return [
        connection
        for connection in connections.all(initialized_only=True)
        if connection.in_atomic_block and not _belongs_to_test(connection)
    ]


def never_commits(connection: BaseDatabaseWrapper) -> bool:
    """Whether a `TestCase` surrounds the caller, and only Django's own blocks (of `save()`, `delete()`) lie between."""
    blocks: list[Any] = connection.atomic_blocks
    return _belongs_to_test(connection) and not any(
        block.savepoint and not getattr(block, "_from_testcase", False) for block in blocks
    )


def _belongs_to_test(connection: BaseDatabaseWrapper) -> bool:
    blocks: list[Any] = connection.atomic_blocks
    return bool(blocks) and bool(getattr(blocks[0], "_from_testcase", False))


def newest_first(connection: BaseDatabaseWrapper) -> Iterator[object]:
    """The hooks that wait for the commit. In a `TestCase`, those of the blocks that the tested code still has open."""
    hooks: list[Any] = connection.run_on_commit
    if not _belongs_to_test(connection):
        return (hook[1] for hook in reversed(hooks))
    blocks = zip(connection.atomic_blocks[1:], connection.savepoint_ids, strict=False)
    own = {savepoint for block, savepoint in blocks if savepoint and not getattr(block, "_from_testcase", False)}
    return (hook[1] for hook in reversed(hooks) if own & hook[0])


def after_all(transactions: Sequence[BaseDatabaseWrapper], callback: Callable[[bool], None]) -> None:
    """Calls `callback(may_block)` once, when the outermost transactions of all these connections have ended.

    `may_block` is false inside a finalizer. The hook belongs to no savepoint, because a savepoint that rolls back must
    not end it.
    """
    transactions = [each for each in transactions if each.in_atomic_block and not each.closed_in_transaction]
    if not transactions:
        callback(True)
        return
    countdown = _Countdown(len(transactions), callback)
    for connection in transactions:
        _wrap(connection)
        hook = _Hook()
        hook.finalizer = weakref.finalize(hook, countdown.ended, False)
        hook.finalizer.atexit = False
        hook.countdown = countdown
        no_savepoints: set[str] = set()
        # Ours runs as early as it can: a project's commit hook may be slow, or wait for somebody who needs the lock.
        connection.run_on_commit.insert(0, (no_savepoints, hook, True))


def first_at_commit(transactions: Sequence[BaseDatabaseWrapper], callback: Callable[[], None]) -> None:
    """Calls `callback` when each transaction commits, before the callbacks of `after_all`. Rolling back a savepoint
    that is open now cancels the call. The callback must not raise."""
    for connection in transactions:
        connection.run_on_commit.insert(0, (_First(connection.savepoint_ids), callback, True))


def before_commit(transactions: Sequence[BaseDatabaseWrapper], check: Callable[[], None]) -> None:
    """Calls `check` before each transaction commits. If it raises, the commit rolls back and raises that error.
    Rolling back a savepoint that is open now cancels the call."""
    for connection in transactions:
        _wrap(connection)
        connection.run_on_commit.append((set(connection.savepoint_ids), _Check(check), True))


def before_every_commit(check: Callable[[], None]) -> None:
    """From now on, calls `check` before an `atomic()` of this thread's connections commits, also an inner one. If it
    raises, that block rolls back and raises the error. A connection has only one such check."""
    for connection in connections.all(initialized_only=True):
        _wrap(connection).check = check


def after_manual_commit(connection: BaseDatabaseWrapper, callback: Callable[[], None]) -> None:
    """`on_commit` for a connection whose autocommit is off, where Django has none. Equal callbacks are called once."""
    _wrap(connection)
    if not is_due([connection], callback):
        connection.run_on_commit.insert(0, (_Manual(connection.savepoint_ids), callback, True))


def is_due(transactions: Sequence[BaseDatabaseWrapper], callback: Callable[[], None]) -> bool:
    """Whether a callback of `first_at_commit` would be called if the transactions committed now."""
    return all(any(hook[1] == callback for hook in connection.run_on_commit) for connection in transactions)


def _wrap(connection: BaseDatabaseWrapper) -> _Wrappers:
    own = vars(connection)
    if "_dref_wrappers" not in own:
        own["_dref_wrappers"] = _Wrappers(connection)
    wrappers: _Wrappers = own["_dref_wrappers"]
    for name in _WRAPPED:
        if type(own.get(name)) is not _Wrapped:  # each time: `mock.patch.object` removes what was set meanwhile
            original = own.get(name) or partial(_call_on_class, connection, name)
            own[name] = _Wrapped(getattr(wrappers, name), original)
    return wrappers


def _call_on_class(connection: BaseDatabaseWrapper, name: str, *args: Any) -> None:
    """Looks the method up at each call, because other packages may wrap it later."""
    getattr(type(connection), name)(connection, *args)


class _Wrapped(partial[None]):
    """A method of `_Wrappers` that stands on a connection."""


class _Wrappers:
    """The methods that one connection gets. The first argument of each is the method that it replaces."""

    def __init__(self, connection: Any) -> None:
        self.check: Callable[[], None] = lambda: None
        self._connection = connection
        self._rolled_back = ""  # the latest such savepoint

    def commit(self, commit: Callable[[], None]) -> None:
        connection = self._connection
        if not connection.in_atomic_block:  # else Django refuses the call
            try:
                self.check()
                for check in [hook[1].check for hook in connection.run_on_commit if isinstance(hook[1], _Check)]:
                    check()
            except BaseException:
                try:
                    connection.rollback()
                except Error:  # as `atomic()` does
                    connection.close()
                raise
        commit()
        for hook in [hook for hook in connection.run_on_commit if isinstance(hook[0], _Manual)]:
            connection.run_on_commit.remove(hook)
            hook[1]()

    def rollback(self, end: Callable[[], None]) -> None:
        hooks = [hook[1] for hook in self._connection.run_on_commit if isinstance(hook[1], _Hook)]
        try:
            end()
            if self._connection.run_on_commit:
                return  # SQLite in memory ignores `close`, so the transaction goes on
            while hooks:
                hooks.pop()()
        finally:
            hooks.clear()  # a traceback must not delay their finalizers

    close = rollback

    def savepoint_commit(self, commit: Callable[[str], None], sid: str) -> None:
        was_rolled_back = sid == self._rolled_back  # then `atomic()` only frees the savepoint
        self._rolled_back = ""
        if not was_rolled_back:
            try:
                self.check()
            except BaseException:
                try:
                    self._connection.savepoint_rollback(sid)
                    self._connection.savepoint_commit(sid)
                except Error:  # as `atomic()` does
                    self._connection.needs_rollback = True
                raise
        commit(sid)

    def savepoint_rollback(self, rollback: Callable[[str], None], sid: str) -> None:
        rollback(sid)
        self._rolled_back = sid

    def run_and_clear_commit_hooks(self, run_hooks: Callable[[], None]) -> None:
        """The next holder of a lock must see the changes of refs that waited for the commit, as it sees the rows."""
        hooks = self._connection.run_on_commit
        ends = [hook for hook in hooks if isinstance(hook[1], _Hook)]
        if not ends or self._connection.in_atomic_block:  # there Django refuses the call
            run_hooks()
            return
        others = [hook for hook in hooks if not isinstance(hook[1], _Hook)]
        due = [at for at, hook in enumerate(others, 1) if isinstance(hook[0], _First) or _is_change(hook[1])]
        place = max(due, default=0)
        hooks[:] = [*others[:place], *ends, *others[place:]]
        try:
            run_hooks()
        finally:
            for hook in ends:  # a hook that raises drops all later ones
                hook[1]()


def _is_change(callback: object) -> bool:
    """Whether a commit hook is one of this package that changes refs: that of `ref.on_commit()`, or of a saved row."""
    return str(getattr(callback, "__module__", "")).startswith(("dref_django.refs.", "dref_django.fields."))


class _First(set[str]):
    """The savepoints of a hook of `first_at_commit`."""


class _Manual(set[str]):
    """The savepoints of a hook of `after_manual_commit`."""


class _Check:
    def __init__(self, check: Callable[[], None]) -> None:
        self.check = check

    def __call__(self) -> None:
        """After the commit there is nothing left to check."""


class _Countdown:
    def __init__(self, count: int, callback: Callable[[bool], None]) -> None:
        self._left = count
        self._callback = callback
        self._mutex = new_mutex(reentrant=True)  # the garbage collector may finalize one hook while another one runs

    def ended(self, may_block: bool) -> None:
        with self._mutex:
            self._left -= 1
            over = self._left == 0
        if over:
            self._callback(may_block)


class _Hook:
    finalizer: weakref.finalize[Any, Any]
    countdown: _Countdown

    def __init__(self) -> None:
        vars(self)["__qualname__"] = "dref_django.core.hooks.transaction_end.after_all"

    def __call__(self) -> None:
        if self.finalizer.detach() is not None:
            self.countdown.ended(True)
