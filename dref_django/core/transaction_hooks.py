"""Calls back when the open database transactions end, by commit, rollback or a closed connection.

Django has `on_commit`, but no hook before a commit and none for a rollback. Ours stand in its list of commit hooks, and
wrappers of `commit`, `rollback`, `close` and `run_and_clear_commit_hooks` look for them there. A hook that is dropped
in any other way, as with the connection of a thread that has ended, is finalized.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from functools import cache, wraps
from typing import Any

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper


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
    _install()
    transactions = [each for each in transactions if each.in_atomic_block and not each.closed_in_transaction]
    if not transactions:
        callback(True)
        return
    countdown = _Countdown(len(transactions), callback)
    for connection in transactions:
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
    _install()
    for connection in transactions:
        connection.run_on_commit.append((set(connection.savepoint_ids), _Check(check), True))


def after_manual_commit(connection: BaseDatabaseWrapper, callback: Callable[[], None]) -> None:
    """`on_commit` for a connection whose autocommit is off, where Django has none. Equal callbacks are called once."""
    _install()
    if not is_due([connection], callback):
        connection.run_on_commit.insert(0, (_Manual(connection.savepoint_ids), callback, True))


def is_due(transactions: Sequence[BaseDatabaseWrapper], callback: Callable[[], None]) -> bool:
    """Whether a callback of `first_at_commit` would be called if the transactions committed now."""
    return all(any(hook[1] == callback for hook in connection.run_on_commit) for connection in transactions)


@cache
def _install() -> None:
    base: Any = BaseDatabaseWrapper
    base.commit = _checking(base.commit)
    base.rollback = _ending(base.rollback)
    base.close = _ending(base.close)
    base.run_and_clear_commit_hooks = _ending_after_changes(base.run_and_clear_commit_hooks)


def _checking(commit: Callable[[Any], None]) -> Callable[[Any], None]:
    @wraps(commit)
    def wrapper(self: Any) -> None:
        if not self.in_atomic_block:  # else Django refuses the call
            try:
                for check in [hook[1].check for hook in self.run_on_commit if isinstance(hook[1], _Check)]:
                    check()
            except BaseException:
                try:
                    self.rollback()
                except Error:  # as `atomic()` does
                    self.close()
                raise
        commit(self)
        for hook in [hook for hook in self.run_on_commit if isinstance(hook[0], _Manual)]:
            self.run_on_commit.remove(hook)
            hook[1]()

    return wrapper


def _ending(end: Callable[[Any], None]) -> Callable[[Any], None]:
    @wraps(end)
    def wrapper(self: Any) -> None:
        hooks = [hook[1] for hook in self.run_on_commit if isinstance(hook[1], _Hook)]
        try:
            end(self)
            while hooks:
                hooks.pop()()
        finally:
            hooks.clear()  # a traceback must not delay their finalizers

    return wrapper


def _ending_after_changes(run_hooks: Callable[[Any], None]) -> Callable[[Any], None]:
    """The next holder of a lock must see the changes of refs that waited for the commit, as it sees the rows."""

    @wraps(run_hooks)
    def wrapper(self: Any) -> None:
        hooks = self.run_on_commit
        ends = [hook for hook in hooks if isinstance(hook[1], _Hook)]
        if not ends or self.in_atomic_block:  # there Django refuses the call
            return run_hooks(self)
        others = [hook for hook in hooks if not isinstance(hook[1], _Hook)]
        due = [at for at, hook in enumerate(others, 1) if isinstance(hook[0], _First) or _is_change(hook[1])]
        place = max(due, default=0)
        hooks[:] = [*others[:place], *ends, *others[place:]]
        try:
            run_hooks(self)
        finally:
            for hook in ends:  # a hook that raises drops all later ones
                hook[1]()

    return wrapper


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
        self._mutex = threading.RLock()  # the garbage collector may finalize one hook while another one runs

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
        vars(self)["__qualname__"] = "dref_django.core.transaction_hooks.after_all"

    def __call__(self) -> None:
        if self.finalizer.detach() is not None:
            self.countdown.ended(True)
