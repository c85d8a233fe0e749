"""Writes the staged values of saved rows, and deletes the refs of deleted rows, when the database transaction commits.

Commands that follow one another in a transaction are sent as one batch, so that deleting a thousand rows costs a few
round trips. Within `join_transaction()` (postgres) they are part of the transaction itself.
"""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from django.db import connections, models, transaction

from dref_django import backends
from dref_django.backends.recipes import new_idempotency_key, refuse_running_loop
from dref_django.core.commands import KEEP, Add, Data, Delete, Reply, Status, Write, in_batches
from dref_django.core.hooks import transaction_end
from dref_django.exceptions import Conflict, DRefError
from dref_django.fields import row_state
from dref_django.fields.databases import ownership
from dref_django.fields.integrations import reversion
from dref_django.fields.mirror import notes
from dref_django.fields.registry import ref_field, ref_fields
from dref_django.fields.row_state import Edited, Loaded, Saved, Staged
from dref_django.refs import unit_of_work
from dref_django.refs.internal import run_recipe
from dref_django.refs.on_commit import reporting_failure
from dref_django.streams.hub import Hub, get_hub

from . import early_writes

logger = logging.getLogger("dref_django")

BATCH: Final = 200
"""Commands that are sent in one atomic step."""

_waiting_names: weakref.WeakValueDictionary[int, set[str]] = weakref.WeakValueDictionary()
"""By thread: names that may have a task waiting. Only the batches keep a set alive, so it ends with the transaction."""


def before_save(sender: type[models.Model], instance: models.Model, raw: bool, using: str, **_: object) -> None:
    row_state.drop_void(instance)
    if raw and instance.pk is not None:
        reversion.drop_old_values(instance, using)
        for field in ref_fields(sender):
            if field.columns is not None:
                field.columns.keep(instance, using)


def after_save(
    sender: type[models.Model],
    instance: models.Model,
    using: str,
    update_fields: Iterable[str] | None,
    **_: object,
) -> None:
    if update_fields is None or _is_all_loaded(instance, update_fields):
        _stage_edited(instance)
        write_staged(instance, using)
    # Otherwise only `update_fields` are saved, and they never include a field without a column.


def _is_all_loaded(row: models.Model, update_fields: Iterable[str]) -> bool:
    """Whether `update_fields` has all loaded columns of a row with deferred ones, as after a plain `save()`."""
    deferred = row.get_deferred_fields()
    keys = row._meta.pk_fields
    columns = {field.attname for field in row._meta.concrete_fields if not field.primary_key and field not in keys}
    return bool(deferred) and columns - deferred <= set(update_fields)


def _stage_edited(row: models.Model) -> None:
    """Compares at once, so that a conflict rolls the row's transaction back as well."""
    for name, (shown, value) in row_state.notes(row, Edited):
        ref = getattr(row, name)
        staged = run_recipe(ref, ref._staged_edit(shown, value))
        if staged is None:
            raise conflict(ref.name)
        row_state.put(row, name, staged)


def conflict(name: str) -> Conflict:
    return Conflict(f"{name!r} was changed by somebody else while it was edited in a form; it was not written")


def write_staged(row: models.Model, using: str) -> None:
    """Writes what is staged when the transaction of the database `using` commits."""
    for name, staged in row_state.notes(row, Staged):
        if not isinstance(staged, Saved):
            staged = Saved(*staged)
            row_state.put(row, name, staged)
        field = ref_field(type(row), name)
        ref = field.pattern.name(row.pk, field.database_of(row))
        ttl = None if staged.expect is None else KEEP
        data = field._stored().keeping(field.check_value(staged.value), staged.base)
        command = Write(ref, data, staged.expect, ttl, new_idempotency_key())
        at_commit(using, Task(field.ref_using, command, row, name, staged))


def after_delete(sender: type[models.Model], instance: models.Model, using: str, **_: object) -> None:
    for field in ref_fields(sender):
        if field.owner is sender._meta.concrete_model:  # a parent's row sends its own signal if it is deleted
            ref = field.pattern.name(instance.pk, using)
            guard = ownership.Ownership(field, using)
            if field.columns is not None:
                at_commit(using, Task(field.ref_using, notes.row_deleted(ref), guard=guard))
            at_commit(using, Task(field.ref_using, Delete(ref, op=new_idempotency_key()), guard=guard))


class Task(NamedTuple):
    using: str
    """The alias in DREF_BACKENDS."""
    command: Write | Delete | Add
    row: models.Model | None = None
    """The row that has this value after the commit; None if the row is deleted."""
    field: str = ""
    staged: Staged | None = None
    leftover: bool = False
    """It deletes a value that a new row has found under its key."""
    guard: ownership.Ownership | None = None
    """A deletion is left out if this says that the value belongs to another database."""

    @property
    def data(self) -> Data | None:
        """What it writes."""
        data = self.command.data if isinstance(self.command, Write) else None
        return data if isinstance(data, int | bytes) else None


def at_commit(using: str, task: Task) -> None:
    connection = connections[using]
    if backends.get_backend(task.using).is_joined() or transaction_end.never_commits(connection):
        return _Batch(task)()
    if connection.in_atomic_block and connection.run_on_commit:
        last_hook: tuple[Any, ...] = connection.run_on_commit[-1]
        savepoints, last, hides_errors = last_hook[:3]
        if isinstance(last, _Batch) and not hides_errors and savepoints == set(connection.savepoint_ids):
            return last.add(task)
    transaction.on_commit(_Batch(task), using=using)


def delete_first_at_commit(using: str, tasks: list[Task]) -> None:
    """Runs before the project's own commit hooks, which may change the same refs."""
    transaction_end.first_at_commit([connections[using]], _Batch(*tasks))


def is_any_waiting() -> bool:
    """A cheap test to make before `waiting()`."""
    return threading.get_ident() in _waiting_names


def waiting(using: str, name: str) -> Task | None:
    """The last task for this ref that will run if the open transactions of this thread commit."""
    batch = _batch_with(using, name)
    return None if batch is None else batch.tasks[using, name]


def run_early(task: Task) -> None:
    """Runs a waiting task now, and not at the commit."""
    apply([task])
    if (batch := _batch_with(task.using, task.command.name)) is not None:
        del batch.tasks[task.using, task.command.name]


def _batch_with(using: str, name: str) -> _Batch | None:
    if name not in _waiting_names.get(threading.get_ident(), ()):
        return None
    for connection in connections.all(initialized_only=True):
        for hook in transaction_end.newest_first(connection):
            if isinstance(hook, _Batch) and (using, name) in hook.tasks:
                return hook
    return None


class _Batch:
    """Tasks in the order of arrival. A later task for the same name replaces the earlier one."""

    __qualname__ = "dref_django.fields"  # Django logs this name if the hook raises

    def __init__(self, *tasks: Task) -> None:
        self.tasks: dict[tuple[str, str], Task] = {}
        self._names = _waiting_names.setdefault(threading.get_ident(), set())
        for task in tasks:
            self.add(task)

    def add(self, task: Task) -> None:
        self.tasks[task.using, task.command.name] = task
        self._names.add(task.command.name)

    def __call__(self) -> None:
        with unit_of_work.outside():  # the database has committed, even if a transaction() of refs fails
            self._delete([task for task in self.tasks.values() if task.staged is None])
            self._write([task for task in self.tasks.values() if task.staged is not None])

    def _delete(self, tasks: list[Task]) -> None:
        try:
            for task, _ in apply(_owned(tasks)):
                if task.row is None:
                    early_writes.forget(backends.get_backend(task.using), task.command.name)
        except DRefError as error:  # the rows are deleted, and the caller can do nothing about the error
            logger.warning("dref: refs of deleted rows stay until `manage.py dref prune` removes them: %s", error)

    def _write(self, tasks: list[Task]) -> None:
        """The commit raises any error from here. The values stay staged, so that another `save()` writes them.

        Only a value that was edited in a form can conflict; the rest of its batch is then written without it.
        """
        refused = ""
        while tasks:
            done, tasks = _apply_saved(tasks), []
            for task, reply in done:
                if reply.status is Status.ABORTED:
                    tasks.append(task)
                elif task.row is not None and row_state.note_of(task.row, task.field) is task.staged:
                    row_state.drop(task.row, task.field)
                    if reply.status is Status.APPLIED:
                        written = Loaded(row_state.key_of(task.row), reply.version, task.data)
                        row_state.put(task.row, task.field, written)
                if reply.status is Status.CONFLICT:
                    refused = task.command.name
        if refused:
            raise conflict(refused)


def _apply_saved(tasks: list[Task]) -> list[tuple[Task, Reply]]:
    if backends.get_backend(tasks[0].using).is_joined():  # nothing has committed yet
        return apply(tasks)
    change = f"saving the value of {tasks[0].command.name!r}"
    if len(tasks) > 1:
        change += f" and {len(tasks) - 1} more, or some of them"
    with reporting_failure(change):
        return apply(tasks)


def _owned(tasks: list[Task]) -> list[Task]:
    """Leaves out the deletions of a database that shares the back end of another, such as a copy for staging."""
    for key, guard in {task.guard.key: task.guard for task in tasks if task.guard}.items():
        if (owner := guard.foreign_owner()) is not None:
            logger.warning("dref: the values of deleted rows stay, as they belong to %s. %s", owner, ownership.ADVICE)
            tasks = [task for task in tasks if task.guard is None or task.guard.key != key]
    return tasks


def apply(tasks: Iterable[Task]) -> list[tuple[Task, Reply]]:
    """Runs the commands, many in one round trip; each batch is atomic, all of them together are not."""
    refuse_running_loop()
    done: list[tuple[Task, Reply]] = []
    slots: dict[tuple[str, object], list[Task]] = {}
    for task in tasks:
        backend = backends.get_backend(task.using)
        slots.setdefault((task.using, backend.slot(task.command.name)), []).append(task)
    for (using, _), listed in slots.items():
        backend = backends.get_backend(using)
        for part in in_batches(listed, BATCH, lambda task: len(task.data) if isinstance(task.data, bytes) else 0):
            try:
                replies = backend.execute([task.command for task in part])
            except DRefError as error:
                if type(error) is not DRefError or len({backend.slot(task.command.name) for task in part}) == 1:
                    raise
                done += apply(part)  # the back end has only now found that it has slots, and has sent nothing
                continue
            done += zip(part, replies, strict=True)
            if not backend.is_joined():
                _note(get_hub(backend), part, replies)
    return done


def _note(hub: Hub, tasks: list[Task], replies: list[Reply]) -> None:
    for task, reply in zip(tasks, replies, strict=True):
        if reply.status is Status.APPLIED:
            data = reply.data if isinstance(task.command, Add) else task.data
            hub.note(task.command.name, reply.version, data, reply.left)
