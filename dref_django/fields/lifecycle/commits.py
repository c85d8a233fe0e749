"""Keeps the writes and deletions of ref values until their database transaction commits.

Each change is a `PendingWrite` in a `_Batch`. The batches are in Django's list of commit hooks, so rolling back a
savepoint drops its batches. At the commit:

- assigned values are written before the COMMIT, while their rows are locked (`assigned.py`);
- the values of deleted rows are deleted after it, when Django calls the batch (`deleted_values.py`).

Within `join_transaction()` (postgres) both are part of the transaction itself, and are sent at once.
"""

import threading
import weakref
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from dref_django import backends
from dref_django.core.hooks import atomic_blocks, own_hooks, transaction_end
from dref_django.fields import row_state
from dref_django.fields.row_state import Loaded
from dref_django.fields.rows import row_origin

from . import assigned, deleted_values, outcomes
from .writes import Key, PendingWrite, apply

_waiting_names: weakref.WeakValueDictionary[int, set[str]] = weakref.WeakValueDictionary()
"""Each thread's ref names that may have a pending write. Only batches keep a set alive, so it ends with them."""


class _Batch:
    """A commit hook that holds consecutive pending writes and deletions of ref field values, all of one savepoint."""

    __qualname__ = "dref_django.fields"  # Django logs this name if the hook raises

    def __init__(self, connection: BaseDatabaseWrapper, writes: Iterable[PendingWrite]) -> None:
        self.writes: dict[Key, PendingWrite] = {}
        """The last write for each ref."""
        self.replaced: list[PendingWrite] = []
        """Writes that are not run, because a later one is for the same ref."""
        self.ended: list[PendingWrite] = []
        """The deletions for deleted rows, including replaced ones."""
        self.is_late = False
        """Whether other commit hooks run before this one."""
        self.keeps_all = True
        """Whether the project's receivers or commit hooks may use the deleted instances after this hook."""
        self._connection = connection
        self._names = _waiting_names.setdefault(threading.get_ident(), set())
        own_hooks.mark_as_change(self)
        for write in writes:
            self.add(write)

    def add(self, write: PendingWrite) -> None:
        """Adds a pending write to this commit hook, in place of an earlier one for the same ref."""
        key = write.key
        self.replace(key)
        self.writes[key] = write
        self._names.add(write.command.name)
        if write.deleted is not None:
            self.ended.append(write)

    def replace(self, key: Key) -> None:
        """Cancels the pending write that this commit hook holds for the ref `key`, if any: a later one replaces it."""
        if key in self.writes:
            self.replaced.append(self.writes.pop(key))

    def assignments(self) -> list[PendingWrite]:
        return [write for write in self.writes.values() if write.staged is not None]

    def forget_assignments(self) -> None:
        """Drops the pending writes of assigned values, after they have been stored. Deletions of refs stay pending."""
        self.writes = {key: write for key, write in self.writes.items() if write.staged is None}
        while self.replaced:
            assigned.unstage(self.replaced.pop())

    def __call__(self) -> None:
        """Runs the writes and deletions that are still pending. Usually Django calls this, after the commit."""
        # Assignments are left only where nothing commits, as under `captureOnCommitCallbacks(execute=True)`.
        for write in self.assignments():
            assigned.write_now(self._connection, write)
        self.forget_assignments()
        writes = list(self.writes.values())
        if self.is_late:
            writes = deleted_values.without_new_rows(writes, self._connection.alias)
        deleted_values.delete(writes, self.ended, keeps_all=self.keeps_all)
        self.writes.clear()
        self.ended.clear()


def at_commit(using: str, *writes: PendingWrite) -> None:
    """Queues ref writes for when the database `using` commits. They run at once in each of three cases: outside
    `atomic()`, within `join_transaction()`, or in a `TestCase`'s own transaction."""
    connection = connections[using]
    if not connection.in_atomic_block or atomic_blocks.never_commits(connection):
        for write in writes:
            _Batch(connection, [write])()
        return
    queued = []
    for write in writes:
        if backends.get_backend(write.using).is_joined():
            _Batch(connection, [write])()
            _restage_after_rollback(connection, write)
            if waiting(*write.key) is None:
                continue
            # An earlier write is queued, and would undo this one at the commit. So queue this one too, to replace it.
        queued.append(write)
    if not queued:
        return
    transaction_end.around_every_commit(connection, _committing)

    # Extend the last hook if it is a batch of the same savepoint, so that a thousand rows cost a few round trips.
    last = transaction_end.last_hook(connection)
    if isinstance(last, _Batch):
        for write in queued:
            last.add(write)
    else:
        transaction_end.on_commit(connection, _Batch(connection, queued))


def _restage_after_rollback(connection: BaseDatabaseWrapper, write: PendingWrite) -> None:
    """Lets the instance's next save write a value again that `join_transaction()` has sent, if that is rolled back."""
    if write.row is None or write.staged is None:
        return
    state = row_state.state_of(write.row, write.field)
    if isinstance(state, Loaded):
        row_state.put(write.row, write.field, state._replace(joined=(outcomes.current(connection), write.staged)))


def delete_first_at_commit(using: str, writes: list[PendingWrite]) -> None:
    """Queues deletions of refs to run after the commit, before other commit hooks, which may change the same refs."""
    connection = connections[using]
    transaction_end.first_at_commit([connection], _Batch(connection, writes))


@contextmanager
def _committing(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Wraps the COMMIT. Just before it, writes the values assigned to saved rows' ref fields to their backends."""
    batches = [hook for _, hook, *_ in connection.run_on_commit if isinstance(hook, _Batch)]
    if not batches:
        yield
        return

    has_other_hooks = False
    for _, hook, *_ in connection.run_on_commit:
        if isinstance(hook, _Batch):
            hook.is_late = has_other_hooks
        elif not isinstance(hook, own_hooks.Check | own_hooks.ReleaseHook | outcomes.CommitMark):
            has_other_hooks = True
    for batch in batches:
        batch.keeps_all = has_other_hooks

    # Only the last write for a ref counts. An earlier deletion would even run after the write.
    last_batch: dict[Key, _Batch] = {}
    for batch in batches:
        for key in batch.writes:
            if key in last_batch:
                last_batch[key].replace(key)
            last_batch[key] = batch

    with assigned.written(connection, [write for batch in batches for write in batch.assignments()]):
        yield
    for batch in batches:
        batch.forget_assignments()

    # In a `TestCase`, and after a commit by hand, Django calls no hooks.
    if connection.in_atomic_block or not connection.commit_on_exit:
        connection.run_on_commit = [hook for hook in connection.run_on_commit if not isinstance(hook[1], _Batch)]
        for batch in batches:
            batch()


def is_any_waiting() -> bool:
    """Whether this thread may have ref writes queued for a commit. It is a cheap test to make before searching them."""
    return threading.get_ident() in _waiting_names


def waiting(using: str, name: str) -> PendingWrite | None:
    """Returns the last write for this ref that will run if the open transactions of this thread commit."""
    batch = _batch_with((using, name))
    if batch is None:
        return None
    return batch.writes[using, name]


def waiting_value(using: str, name: str) -> PendingWrite | None:
    """Returns the queued write whose value this thread's instances of the row show, even if it was deleted since."""
    write = waiting(using, name)
    if write is not None and write.deleted is not None:
        return write.deleted.last_write
    return None if write is None or write.row is None else write


def may_run_early(using: str, name: str) -> bool:
    """Whether a new row's first value may be written before the commit: no rollback needs the stored one."""
    earlier = waiting(using, name)
    return earlier is None or earlier.leftover


def run_early(write: PendingWrite) -> None:
    """Runs a pending write now instead of at the commit, and drops the earlier ones that it replaces."""
    apply([write])
    if write.row is not None and write.staged is not None and assigned.unstage(write):
        row_origin.keep_first_value(write.row, write.field, write.staged)
    while (batch := _batch_with(write.key)) is not None and batch.writes[write.key].leftover:
        del batch.writes[write.key]


def _batch_with(key: Key) -> _Batch | None:
    """Returns this thread's newest commit hook that has a pending write for the ref `key`, or None."""
    _, name = key
    if name not in _waiting_names.get(threading.get_ident(), ()):
        return None
    for connection in connections.all(initialized_only=True):
        for hook in atomic_blocks.newest_first(connection):
            if isinstance(hook, _Batch) and key in hook.writes:
                return hook
    return None
