"""Tells afterwards whether the work of a database transaction was rolled back. Django has no hook for that."""

from __future__ import annotations

import weakref
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from dref_django.core.hooks import atomic_blocks, own_hooks, transaction_end
from dref_django.core.hooks.connection_wrappers import wrap


class Outcome:
    """A commit hook that has no effect. If it is neither pending nor has been called, a rollback has dropped it."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = weakref.ref(connection)  # an ended thread's connection releases its locks when it is freed
        self._is_committed = False

    def __call__(self) -> None:
        self._is_committed = True

    def __reduce__(self) -> Any:
        """Pickles as an empty tuple, because a model instance may hold it."""
        return tuple, ()

    def is_rolled_back(self) -> bool:
        if self._is_committed:
            return False
        connection = self._connection()
        return connection is None or not transaction_end.is_due([connection], self)


def current(connection: BaseDatabaseWrapper) -> Outcome:
    """Returns the outcome of what the connection has just done inside `atomic()`."""
    hooks: list[Any] = connection.run_on_commit
    if hooks:
        savepoints, hook, _ = hooks[0]
        if isinstance(hook, Outcome) and wrap(connection).order.is_current(savepoints):
            return hook
    outcome = Outcome(connection)
    if atomic_blocks.belongs_to_test(connection):  # `captureOnCommitCallbacks()` finds hooks by their position
        transaction_end.on_commit(connection, outcome)
    else:
        # It is first, because a hook that raises drops the later ones. If it were robust, it could hide a time limit.
        hooks.insert(0, (wrap(connection).order.add(own_hooks.First), outcome, False))
    return outcome
