"""Tells which commit hooks a rollback to a manual savepoint must cancel.

Django drops a hook only for the savepoints of `atomic()`, and keeps no list of those of `transaction.savepoint()`. But
it numbers all savepoints of a connection, so a hook remembers the highest number that precedes it.

After `transaction.clean_savepoints()` in an open transaction, Django reuses the numbers. A later rollback to a
savepoint can then cancel the wrong hooks.
"""

from django.db.backends.base.base import BaseDatabaseWrapper


class Savepoints(set[str]):
    """The set of open `atomic()` savepoints that Django stores with a commit hook."""

    number = 0
    """The highest savepoint number that precedes the hook. A rollback to it, or to a lower one, cancels the hook."""
    is_rolled_back = False
    """Whether a rollback to such a savepoint has happened."""


class SavepointOrder:
    """Records which savepoints precede our own commit hooks on one connection, so that a rollback can cancel them."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self.hooks: list[Savepoints] = []
        """The savepoint set of each commit hook, in the order in which the hooks were added."""
        self._connection = connection
        self._count = 0

    def add(self, kind: type[Savepoints] = Savepoints) -> Savepoints:
        """Records which savepoints are open for a new commit hook. The caller must store the result with the hook."""
        savepoints = kind(self._connection.savepoint_ids)
        savepoints.number = self._read_count()
        self.hooks.append(savepoints)
        return savepoints

    def is_current(self, savepoints: Savepoints) -> bool:
        """Whether a new commit hook would surely be cancelled by the same rollbacks as the hook with `savepoints`."""
        return self._read_count() == savepoints.number and savepoints == set(self._connection.savepoint_ids)

    def release(self, sid: str) -> None:
        # Treat the hooks as older than this savepoint, because `clean_savepoints()` may let Django reuse its id.
        for savepoints in self._since(sid):
            savepoints.number = _number(sid) - 1

    def include(self, sid: str) -> None:
        """Makes a rollback to the savepoint `sid` cancel the commit hooks that `add` has recorded after it."""
        for savepoints in self._since(sid):
            savepoints.add(sid)
            savepoints.is_rolled_back = True
            self.hooks.pop()

    def _since(self, sid: str) -> list[Savepoints]:
        self._read_count()
        number = _number(sid)
        start = len(self.hooks)
        while number and start and self.hooks[start - 1].number >= number:
            start -= 1
        return self.hooks[start:]

    def _read_count(self) -> int:
        count = self._connection.savepoint_state
        if count < self._count:  # `clean_savepoints()` was called, so all hooks precede the new numbers
            while self.hooks:
                self.hooks.pop().number = 0
        self._count = count
        return count


def _number(sid: str) -> int:
    """Returns the number in a savepoint id, "s<thread>_x<number>", or 0 if it has none, as outside a transaction."""
    _, _, number = str(sid).rpartition("_x")
    return int(number) if number.isdecimal() else 0
