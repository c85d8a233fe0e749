"""Tells afterwards whether the work of a database transaction was rolled back. Django has no hook for that."""

import weakref
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from dref_django.core.hooks import atomic_blocks, own_hooks, transaction_end
from dref_django.core.hooks.connection_wrappers import wrap
from dref_django.core.hooks.savepoints import Savepoints


class CommitMark:
    """A commit hook that has no effect. If it is neither pending nor has been called, a rollback has dropped it.

    All savepoints of a transaction share it, because Django goes through every hook at each rollback to a savepoint.
    """

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = weakref.ref(connection)  # an ended thread's connection releases its locks when it is freed
        self._is_committed = False
        self.latest = wrap(connection).order.add()
        """The savepoints that preceded the most recent work."""

    def __call__(self) -> None:
        self._is_committed = True

    def is_dropped(self) -> bool:
        if self._is_committed:
            return False
        connection = self._connection()
        return connection is None or not transaction_end.is_due([connection], self)


class Outcome:
    """The fate of work that was done in a transaction, after the given savepoints."""

    def __init__(self, mark: CommitMark, savepoints: Savepoints) -> None:
        self._mark = mark
        self._savepoints = savepoints

    def __reduce__(self) -> Any:
        """Pickles as an empty tuple, because a model instance may hold it."""
        return tuple, ()

    def is_rolled_back(self) -> bool:
        return self._savepoints.is_rolled_back or self._mark.is_dropped()


def unless_in_test(connection: BaseDatabaseWrapper) -> Outcome | None:
    """Works like `current`, but returns None outside `atomic()`, and in a test, which may count its commit hooks."""
    if connection.in_atomic_block and connection.commit_on_exit and not atomic_blocks.belongs_to_test(connection):
        return current(connection)
    return None


def current(connection: BaseDatabaseWrapper) -> Outcome:
    """Returns the outcome of what the connection has just done inside `atomic()`."""
    hooks: list[Any] = connection.run_on_commit
    mark = hooks[0][1] if hooks else None
    if not isinstance(mark, CommitMark):
        mark = CommitMark(connection)
        if atomic_blocks.belongs_to_test(connection):  # `captureOnCommitCallbacks()` finds hooks by their position
            transaction_end.on_commit(connection, mark)
        else:
            # It is first, because a hook that raises drops the later ones. A robust one could hide a time limit.
            hooks.insert(0, (own_hooks.First(), mark, False))
    order = wrap(connection).order
    if mark.latest.is_rolled_back or not order.is_current(mark.latest):
        mark.latest = order.add()
    return Outcome(mark, mark.latest)
