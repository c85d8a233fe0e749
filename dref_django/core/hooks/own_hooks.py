"""Runs the commit hooks of a transaction, with ours in their right places.

Django's list is `connection.run_on_commit`. Its entries show by their types which are ours. An *end* is the hook
(`ReleaseHook`) that releases locks. Django logs and swallows every exception of a robust hook, and drops all later
hooks if another one raises. Ours must neither swallow a task's time limit nor make Django drop the project's hooks.
"""

import logging
import threading
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from django.db.backends.base.base import BaseDatabaseWrapper

from dref_django.core.errors.time_limits import call_for_each, is_interruption, is_time_limit

from .savepoints import Savepoints

logger = logging.getLogger("dref_django")
django_logger = logging.getLogger("django.db.backends.base")  # where Django logs the errors of robust hooks

type Hook = tuple[set[str], Callable[[], object], bool]
"""An entry of `connection.run_on_commit`: savepoint ids, the callback, and `robust`."""
_CHANGE_MARK: Final = "dref_changes_refs"


class First(Savepoints):
    """The savepoint ids of a commit hook. This type marks the hook as one that must run before the others."""


class Manual(set[str]):
    """The savepoint ids of a commit hook. This type marks the hook as one for a connection with autocommit off."""


class Check:
    """Holds a function that can reject a database commit by raising. It waits in Django's list of commit hooks."""

    def __init__(self, check: Callable[[], None]) -> None:
        self.check = check

    def __call__(self) -> None:
        """Does nothing: Django calls this after the commit, when there is nothing left to check."""


class ReleaseHook:
    """A commit hook that reports the end of its transaction, by calling `ended(may_block)`.

    After `arm`, it reports once: when it is first called, or else when it is garbage collected.
    """

    def __init__(self, ended: Callable[[bool], None]) -> None:
        vars(self)["__qualname__"] = "dref_django.core.hooks.transaction_end.after_all"  # logged on an error
        self._ended = ended
        self._finalizer: weakref.finalize[[bool], ReleaseHook] | None = None

    def arm(self) -> None:
        self._finalizer = weakref.finalize(self, self._ended, False)
        self._finalizer.atexit = False

    def __call__(self) -> None:
        try:
            if self._finalizer is not None and self._finalizer.detach() is not None:
                self._ended(True)
        except BaseException as error:
            if is_interruption(error):
                self._ended(False)  # or the thread would keep its locks forever
            raise


def mark_as_change(hook: object) -> None:
    """Marks a commit hook to run before locks are released (`after_all`): the next holder must see its changes."""
    setattr(hook, _CHANGE_MARK, True)


def ends_of(connection: BaseDatabaseWrapper) -> list[ReleaseHook]:
    return [callback for _, callback, _ in connection.run_on_commit if isinstance(callback, ReleaseHook)]


def has_own_hooks(connection: BaseDatabaseWrapper) -> bool:
    return any(
        isinstance(hook[0], Savepoints) or isinstance(hook[1], ReleaseHook) or _precedes_ends(hook)
        for hook in connection.run_on_commit
    )


# --- running them ---------------------------------------------------------------------------------------------------


class _Ending(threading.local):
    due: Sequence[ReleaseHook] = ()
    """The hooks of `after_all` that `end_early` may call. Set during commit hooks, after the last change of a ref."""


_ending: Final = _Ending()


def end_early() -> None:
    """Inside a commit hook, releases the transaction's locks now, so that the hook can take them.

    It does so by running the callbacks of `after_all`, unless commit hooks that change refs have yet to run.
    """
    for end in _ending.due:
        end()


def run_after_commit(connection: BaseDatabaseWrapper, run_hooks: Callable[[], None]) -> None:
    """Runs Django's commit hooks, reordered so that those that change refs run before those that release locks."""
    if not connection.run_on_commit or connection.in_atomic_block:  # there Django refuses the call
        run_hooks()
        return

    ends = ends_of(connection)
    if ends:
        connection.run_on_commit[:] = _in_running_order(connection.run_on_commit, ends)
    outer_ends = _ending.due  # a commit hook may run a transaction of its own
    try:
        _run_past_time_limit(connection, run_hooks)
    finally:
        _ending.due = outer_ends
        for end in ends:  # a hook that raises drops all later ones
            end()


def run_after_manual_commit(connection: BaseDatabaseWrapper) -> None:
    """Runs the `Manual` hooks, because Django runs none after a commit by hand."""
    if manual := [hook for hook in connection.run_on_commit if isinstance(hook[0], Manual)]:
        call_for_each(partial(_take_and_run, connection), manual)


def run_after_implicit_commit(connection: BaseDatabaseWrapper) -> None:
    """Records `once` jobs and releases locks after autocommit was switched on without a call of `commit()`.

    SQLite and MySQL commit then, but Django keeps the hooks for the next transaction. PostgreSQL refuses the switch.
    """
    for hook in connection.run_on_commit.copy():
        if isinstance(hook[0], First):
            _take_and_run(connection, hook)
    for end in ends_of(connection):
        end()


def _take_and_run(connection: BaseDatabaseWrapper, hook: Hook) -> None:
    connection.run_on_commit.remove(hook)
    _, callback, _ = hook
    callback()


def _in_running_order(hooks: list[Hook], ends: list[ReleaseHook]) -> list[Hook]:
    """Returns the hooks to run after a commit. The checks are left out, and our robust hooks become an `_own_hook`."""
    # Split the list behind the last hook that must precede the ends.
    split = len(hooks)
    while split > 0 and not _precedes_ends(hooks[split - 1]):
        split -= 1
    early = []
    postponed = []
    for hook in hooks[:split]:
        if isinstance(hook[1], ReleaseHook):
            postponed.append(hook)
        else:
            early.append(hook)

    # From that point on, a hook that wants a lock may call the ends before their turn.
    def allow_early_end() -> None:
        _ending.due = ends

    ordered = []
    for hook in (*early, _own_hook(allow_early_end), *postponed, *hooks[split:]):
        savepoints, callback, _ = hook
        if isinstance(callback, ReleaseHook) or isinstance(savepoints, First):
            ordered.append(_own_hook(callback))
        elif not isinstance(callback, Check):
            ordered.append(hook)
    return ordered


def _precedes_ends(hook: tuple[set[str], object, bool]) -> bool:
    savepoints, callback, _ = hook
    # `is True`, because a project's hook may be a mock, which has every attribute.
    return isinstance(savepoints, First) or getattr(callback, _CHANGE_MARK, None) is True


class _OwnHook:
    """A callback that only logs its errors, like a robust hook, but raises a time limit."""

    def __init__(self, callback: Callable[[], object]) -> None:
        self._callback = callback

    def __call__(self) -> None:
        try:
            self._callback()
        except Exception as error:
            if is_time_limit(error):
                raise
            name = getattr(self._callback, "__qualname__", self._callback)
            django_logger.exception("dref: the database has committed, but the hook %s has failed: %s", name, error)


def _own_hook(callback: Callable[[], object]) -> Hook:
    """Returns a hook for `_run_past_time_limit`. It must be safe to call `callback` again after an interruption."""
    return set(), _OwnHook(callback), False


def _run_past_time_limit(connection: BaseDatabaseWrapper, run_hooks: Callable[[], None]) -> None:
    """Runs the commit hooks. If a time limit interrupts an `_own_hook`, it runs that one and the rest, and then raises.

    `run_hooks` is Django's method, which takes each hook out of the list before it calls it.
    """
    waiting = connection.run_on_commit
    hooks = waiting.copy()
    try:
        run_hooks()
    except BaseException as error:
        last = len(hooks) - len(waiting) - 1
        if is_time_limit(error) and (last < 0 or isinstance(hooks[last][1], _OwnHook)):
            connection.run_on_commit = hooks[max(last, 0) :]
            run_hooks()
        elif is_interruption(error) and connection.run_on_commit is not waiting:
            report_dropped(waiting, "the database has committed, but its commit hooks were interrupted")
        raise


def report_dropped(hooks: list[Hook], reason: str) -> None:
    """Logs the `on_commit()` changes of refs among these hooks, which will not run."""
    changes = [hook[1] for hook in hooks if _precedes_ends(hook) and not isinstance(hook[0], Savepoints)]
    if changes:
        titles = ", ".join(dict.fromkeys(change.__qualname__ for change in changes))
        logger.error("dref: %s. These changes were not made: %s.", reason, titles, extra={"dref_event": "change_lost"})
