"""Guards `migrate`: checks the columns that it is about to copy or drop, and stops it before values are lost.

`makemigrations` cannot see a ref field. So for a changed field class it writes a bare `RemoveField`, where it would
keep the values of any other field.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cached_property, partial
from typing import Any

from django.apps import apps
from django.apps.registry import Apps
from django.core.exceptions import FieldDoesNotExist, FieldError
from django.core.management import CommandError
from django.db import connections, migrations, models, router
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.operations.base import Operation
from django.db.migrations.recorder import MigrationRecorder
from django.db.migrations.state import ProjectState
from django.db.models.expressions import RawSQL

from dref_django import backends
from dref_django.backends.identity import damage, store_id
from dref_django.backends.identity.comparison import find_loss
from dref_django.backends.identity.exemption import even_if_lost
from dref_django.core.hooks.migration_steps import Plan, Step, append_step, runs_own_code
from dref_django.core.tables import has_table
from dref_django.fields.definitions import DRefField
from dref_django.fields.mirror.columns import pages
from dref_django.fields.mirror.comparison import falls_short
from dref_django.fields.names import Label
from dref_django.fields.operations import COPIED, CopyToRefs, FinishCopyToRefs
from dref_django.fields.registry import ref_field
from dref_django.fields.renames.history import FieldHistory, Rename, all_operations

from . import reversal
from .destination import Destination
from .dropped_mirror import find_ahead, save_ahead
from .old_columns import (
    all_rows,
    column_names,
    default_of,
    has_constant_default,
    is_restricted,
    late_changes,
    require_all_rows,
)


class GuardOperation(Step):
    """An operation that we add to a migration to move or check ref values. A backend error then fails `migrate`."""


class PlannedMigrations:
    """Checks a plan of `migrate` against the database before it runs. `state` has the models before the plan."""

    def __init__(self, plan: Plan, state: Apps, alias: str) -> None:
        self.plan = plan
        self.keys = {(migration.app_label, migration.name) for migration, _ in plan}
        self.backwards = any(backwards for _, backwards in plan)
        self.alias = alias
        self._state = state

    @cached_property
    def history(self) -> FieldHistory:
        return FieldHistory(MigrationLoader(connections[self.alias]))

    @cached_property
    def _migrated_apps(self) -> set[str]:
        return {app for app, _ in MigrationRecorder(connections[self.alias]).applied_migrations()}

    def is_empty(self, called: Label) -> bool:
        """Whether a ref field's model surely has no rows in this database before `migrate` runs.

        False if its app has applied migrations but their state lacks the model: it may be moving between apps.
        """
        try:
            model = self._state.get_model(called.app, called.model)
        except LookupError:
            return called.app not in self._migrated_apps
        if not router.allow_migrate_model(self.alias, model):
            return True
        if not has_table(connections[self.alias], model._meta.db_table):
            return False
        rows = all_rows(model, self.alias)
        return not is_restricted(rows) and not rows.exists()

    def check_columns(self, moved: Collection[Rename]) -> None:
        """Raises `CommandError` if a planned migration would lose values by copying a column to refs or dropping it.

        If earlier operations may still create or change a dropped column, it adds the check to the migration instead.
        `moved` has the renames whose values this run of `migrate` will move.
        """
        earlier: list[tuple[str, Any]] = []
        for migration, _ in self.plan:
            for operation in list(all_operations(migration.operations)):
                if isinstance(operation, CopyToRefs | FinishCopyToRefs):
                    self._check_copy(migration, operation, earlier, moved)
                elif isinstance(operation, migrations.RemoveField) and self._migrated_apps and not self.backwards:
                    self._check_drop(migration, operation, earlier)
                earlier.append((migration.app_label, operation))
        for migration, _ in () if self.backwards else self.plan:
            for operation in all_operations(migration.operations):
                if isinstance(operation, CopyToRefs) and not operation.is_in_one_run:
                    _require_default(migration, operation, self.alias)

    def check_reversal(self) -> None:
        """Adds checks to a backwards plan, to stop it early if ref values cannot be copied back into their columns."""
        checked: set[Label] = set()
        is_data_unchanged = True
        for migration, _ in self.plan:
            start = self.plan[0][0] if is_data_unchanged else migration
            for operation in reversed(list(all_operations(migration.operations))):
                if reversal.may_change_data(operation):
                    is_data_unchanged = False
                    break
                if isinstance(operation, CopyToRefs | FinishCopyToRefs):
                    label = Label(migration.app_label, operation.model_name.lower(), operation.ref)
                    present = self._present(label, operation, self.history.later_renames(label, operation))
                    if present not in checked and not self.is_empty(present):
                        checked.add(present)
                        called = present if is_data_unchanged else label
                        append_step(start, partial(self._refuse_reversal, migration, operation, called))

    @even_if_lost()
    def _refuse_reversal(
        self, migration: migrations.Migration, operation: Any, called: Label, state: ProjectState
    ) -> None:
        """Raises `CommandError` if unapplying `operation` could not copy a ref field's values back into the column.
        `called` is the field's label at this point of the plan."""
        if (called.app, called.model) not in state.models:
            return
        rows = all_rows(state.apps.get_model(called.app, called.model), self.alias)
        require_all_rows(rows)
        if operation.destination is None:
            reversal.refuse_without_field(migration, called, rows)
        elif not operation.destination.lacks_copy:
            reversal.refuse_misfits(migration, operation, operation.destination._replace(label=called), rows)

    def last_copies(self) -> Iterator[Callable[[], None]]:
        """Yields functions that recreate lost refs from the mirrored columns that the planned migrations will drop."""
        dropping = migrations.AddField if self.backwards else migrations.RemoveField
        for migration, _ in self.plan:
            for each in all_operations(migration.operations):
                if not isinstance(each, dropping) or not each.name.endswith("_mirror"):
                    continue
                label = Label(migration.app_label, each.model_name_lower, each.name.removesuffix("_mirror"))
                later = self.history.later_renames(label, each)
                field = _ref_field([label, *(rename.new for rename in later)])
                present = self._present(label, each, later)
                if field is None or self.is_empty(present) or not self._stored(present, f"{present.field}_version", []):
                    continue
                stored = self._stored(present, f"{present.field}_mirror", [])
                if stored and (ahead := find_ahead(Destination(field, present, was_empty=False), stored[0])):
                    yield partial(save_ahead, migration, field, self.alias, ahead)

    def _check_copy(
        self, migration: migrations.Migration, operation: Any, earlier: list[tuple[str, Any]], moved: Collection[Rename]
    ) -> None:
        """Raises `CommandError` if a `CopyToRefs` or `FinishCopyToRefs` operation would lose values.

        It also sets `operation.destination`, which says where the ref field's values are while the operation runs.
        """
        label = Label(migration.app_label, operation.model_name.lower(), operation.ref)
        later = self.history.later_renames(label, operation)
        labels = [label, *(rename.new for rename in later)]
        column = label._replace(field=operation.column)
        earlier_copies = [each for app, each in earlier if _copies(column, app, each)]
        for each in earlier_copies:
            if isinstance(each, CopyToRefs):
                each.is_in_one_run = operation.is_in_one_run = not self.backwards
        field = _ref_field(labels)
        operation.destination = None
        if field is None:  # the operation raises an error itself if it has rows to copy
            return
        present = self._present(label, operation, later)
        for rename in later:
            # Backwards, the values move only after the rename's whole migration is unapplied.
            is_own = self.backwards and rename.migration == (migration.app_label, migration.name)
            if rename.migration not in self.keys or (rename in moved and not is_own):
                break
            label = rename.new
        if field.pattern.label not in labels:  # a parent model declares it
            label = field.pattern.label
        operation.destination = Destination(field, label, was_empty=self.is_empty(present))
        if operation.destination.was_empty:
            return
        stored = self._stored(present, operation.column, earlier)
        if not self.backwards:
            # An earlier operation may lift the row-level security. The operation itself checks again.
            may_lift = any(isinstance(each, migrations.RunSQL) or runs_own_code(each) for _, each in earlier)
            if stored is not None and not may_lift:
                require_all_rows(stored[0])
            operation.destination.may_write(self.alias)
        if isinstance(operation, CopyToRefs) and not self.backwards:
            if stored is not None:
                operation.refuse_overwriting(*stored)
            return
        # The column is about to be dropped or overwritten, so the store must really have its values.
        if not self.backwards and earlier_copies:
            return
        refs = Destination(field, present, was_empty=False)
        self._check_store(migration, operation, column, refs, stored)
        if not self.backwards and stored is not None and (copied := _copied_values(column, *stored)) is not None:
            operation.refuse_guessing(refs, *stored, copied)

    def _check_store(
        self,
        migration: migrations.Migration,
        operation: Any,
        label: Label,
        present: Destination,
        stored: tuple[models.QuerySet[Any], str] | None,
    ) -> None:
        """Raises `CommandError` if a column is about to be dropped or overwritten, but the refs copied from it may be
        lost. For a new or empty store, it may instead note on `operation` that those refs are missing."""
        backend = backends.get_backend(present.field.ref_using)
        loss = find_loss(backend)
        if loss is not None:
            # The settings may name an empty store by mistake. That is harmless if the right one has all of the column.
            is_copied = not self.backwards and stored is not None and not _has_late_changes(label, *stored)
            if not is_copied or store_id.holds_values(backend):
                raise CommandError(
                    f"{migration} was not started: the column {label} may be the last copy of its values. {loss}"
                )
        if stored is None:
            return
        vanished, has_refs = _find_copied_refs(label, [operation.destination, present], *stored)
        # In a store that was always this database's, missing refs may have been deleted on purpose.
        is_new = not damage.tally(backend).number or len(store_id.lineage(backend)) > 1
        if loss is not None or (vanished and is_new and not has_refs):
            operation.destination = operation.destination._replace(lacks_copy=True)
        elif vanished:
            raise CommandError(
                f"{migration} was not started: the column {label} has the last copy of a value whose ref is missing, "
                f"for example in the row {vanished[0]!r}. This can happen after a database is restored. Call set() on "
                "these refs with the column's value or the default. If this database is a copy, you can instead "
                "migrate it with a separate, empty store."
            )

    def _check_drop(self, migration: migrations.Migration, operation: Any, earlier: list[tuple[str, Any]]) -> None:
        label = Label(migration.app_label, operation.model_name_lower, operation.name)
        if any(_copies(label, *each) for each in earlier):
            return
        was_copied = any(_copies(label, *each) for each in self.history.operations_before(operation))
        field = _ref_field([label, *(rename.new for rename in self.history.later_renames(label, operation))])
        if field is None and not was_copied:
            return
        present = self._present(label, operation, [])
        if self.is_empty(present):
            return
        check = partial(_refuse_late_changes, migration, label)
        if field is not None and not was_copied:
            check = partial(_refuse_only_copy, field, migration, label)
        stored = self._stored(present, label.field, earlier)
        if stored is not None and not any(app == label.app and runs_own_code(each) for app, each in earlier):
            check(*stored)
        # only while it runs is it known what the column has, and what was copied
        elif operation in migration.operations:

            def check_late(state: ProjectState) -> None:
                model = state.apps.get_model(label.app, label.model)
                if router.allow_migrate_model(self.alias, model):
                    check(all_rows(model, self.alias), label.field)

            at = migration.operations.index(operation)
            migration.operations = [*migration.operations[:at], GuardOperation(check_late), *migration.operations[at:]]

    def _present(self, label: Label, operation: Operation, later: list[Rename]) -> Label:
        """Returns the app, model and field name that `label` corresponds to before this run of `migrate` begins."""
        if self.backwards:
            return next((rename.new for rename in reversed(later) if rename.migration in self.keys), label)
        renames = self.history.renames(label, before=operation)
        return next((rename.old for rename in renames if rename.migration in self.keys), label)

    def _stored(
        self, present: Label, column: str, earlier: list[tuple[str, Any]]
    ) -> tuple[models.QuerySet[Any], str] | None:
        """Returns a model's queryset, and the name that its `column` has before the `earlier` operations run.

        `present` identifies the model. Returns None if the table has no such column yet.
        """
        for app, each in reversed(earlier):
            if isinstance(each, migrations.RenameField) and (app, each.model_name_lower) == present[:2]:
                column = each.old_name if each.new_name == column else column
        with suppress(LookupError, FieldDoesNotExist):
            model = self._state.get_model(present.app, present.model)
            if model._meta.get_field(column).column in column_names(models.QuerySet(model, using=self.alias)):
                return all_rows(model, self.alias), column
        return None


def _ref_field(labels: list[Label]) -> DRefField[Any] | None:
    """Returns the ref field that the code declares under one of `labels`, or None.

    `labels` are a field's successive names. The newest matches, unless the models were reverted before `migrate`.
    """
    for label in reversed(labels):
        with suppress(LookupError, FieldError):
            return ref_field(apps.get_model(label.app, label.model), label.field)
    return None


def _copies(column: Label, app: str, operation: Any) -> bool:
    is_copy = isinstance(operation, CopyToRefs | FinishCopyToRefs)
    return is_copy and (app, operation.model_name.lower(), operation.column) == column


def _require_default(migration: migrations.Migration, operation: CopyToRefs, alias: str) -> None:
    """Raises `CommandError` if `FinishCopyToRefs` could not tell the values of rows that are inserted until it runs.

    It treats a new row whose column has the default as unwritten, so that must also be the value of an unwritten ref.
    """
    if operation.destination is None or operation.destination.was_empty:
        return
    column = reversal.column_at(migration, operation, alias)
    field = operation.destination.field
    missing = field.decode(None)
    if column is not None and (not has_constant_default(column) or default_of(column) not in (None, missing)):
        raise CommandError(
            f"{migration} was not started: rows that are inserted before FinishCopyToRefs could get wrong values of "
            f"{field}. Give {operation.model_name}.{operation.column} default={missing!r:.80} in an operation before "
            "CopyToRefs, and don't write it in the new release. Or stop the site, and apply both operations at once."
        )


def _refuse_only_copy(
    field: DRefField[Any], migration: migrations.Migration, label: Label, rows: models.QuerySet[Any], column: str
) -> None:
    require_all_rows(rows)
    default, destination = field.decode(None), Destination(field, field.pattern.label, was_empty=False)
    for page in pages(rows, column):
        values = {pk: value for pk, value in page if value not in (None, default)}
        for pk, reply in destination.read(values, rows.db).items():
            if falls_short(field.decode(reply.data), values[pk], default):
                arguments = f'("{label.model}", "{label.field}", "{label.field}")'
                raise CommandError(
                    f"{migration} would drop the column {label.model}.{label.field}, but its values have not been "
                    f"copied to the ref field of that name, for example in the row {pk!r}. To keep them, set atomic = "
                    f"False in the migration, and put CopyToRefs{arguments} and FinishCopyToRefs{arguments} from "
                    "dref_django.fields.operations before its RemoveField. To drop them, rename the column first."
                )


def _copied_values(label: Label, rows: models.QuerySet[Any], column: str) -> RawSQL | None:
    """Returns an SQL expression for the `_copied` column that `CopyToRefs` adds, or None if the table lacks it."""
    if label.field + COPIED not in column_names(rows):  # `FinishCopyToRefs` has removed it
        return None
    name = connections[rows.db].ops.quote_name(label.field + COPIED)
    return RawSQL(name, [], output_field=rows.model._meta.get_field(column))  # noqa: S611 -- a quoted name


def _find_copied_refs(
    label: Label, destinations: list[Destination], rows: models.QuerySet[Any], column: str
) -> tuple[list[Any], bool]:
    """Checks whether the refs that a migration filled from `column` still exist. Returns the keys of some rows whose
    ref is gone, and whether at least one ref exists."""
    vanished: list[Any] = []
    has_refs = False
    if (copied := _copied_values(label, rows, column)) is None:
        return vanished, has_refs
    default = destinations[0].field.decode(None)
    for page in pages(rows.annotate(dref_copied=copied), "dref_copied"):
        keys = [pk for pk, value in page if value not in (None, default)]
        for destination in destinations:
            found = destination.existing(keys, rows.db)
            keys = [pk for pk in keys if pk not in found]
            has_refs = has_refs or bool(found)
        vanished = vanished or keys
    return vanished, has_refs


def _has_late_changes(label: Label, rows: models.QuerySet[Any], column: str) -> bool:
    """Whether the column may have values that `CopyToRefs` has not copied."""
    copied = _copied_values(label, rows, column)
    return copied is None or any(late_changes(rows, column, copied))


def _refuse_late_changes(
    migration: migrations.Migration, label: Label, rows: models.QuerySet[Any], column: str
) -> None:
    if (copied := _copied_values(label, rows, column)) is None:
        return
    require_all_rows(rows)
    for pk, _, _ in late_changes(rows, column, copied):
        raise CommandError(
            f"{migration} would drop the column {label.model}.{label.field}, which was changed after CopyToRefs, for "
            f"example in the row {pk!r}. Set atomic = False in the migration, and put FinishCopyToRefs before its "
            "RemoveField."
        )
