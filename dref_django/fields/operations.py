"""Migration operations for ref fields. Two carry the values of a column over, and back, while the site runs.

`CopyToRefs` runs while the old release still writes the column. A column of its own, `views_before_copied`, keeps what
it has copied of each row. `FinishCopyToRefs` runs when no process writes the column any more: the difference is what
the old release has changed since. docs/guide/fields.md shows the migrations of both releases.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterable, Iterator
from typing import Any, cast

from django.apps import apps
from django.db import NotSupportedError, models
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ProjectState
from django.db.models.functions import Coalesce

from dref_django import backends
from dref_django.backends.recipes import new_idempotency_key
from dref_django.core.commands import Add, Delete, Read, Status, Write
from dref_django.core.names import COPIED_SUFFIX
from dref_django.exceptions import DRefError

from .definitions import DRefCounterField, ref_field
from .mirror_columns import pages
from .saving import Task, apply

ROWS = 200
"""Rows per UPDATE when a migration is reversed; the statement lists every row."""
PROGRESS_EVERY = 2.0
"""Seconds between two lines of progress."""


class RenameRefField(Operation):
    """Says that a ref field was renamed, which `makemigrations` cannot see. Its arguments are those of `RenameField`.

    `migrate` moves the values when the migration has been applied, and back when it has been unapplied.
    """

    reduces_to_sql = False

    def __init__(self, model_name: str, old_name: str, new_name: str) -> None:
        self.model_name = model_name
        self.old_name = old_name
        self.new_name = new_name

    def describe(self) -> str:
        return f"Rename ref field {self.old_name} on {self.model_name} to {self.new_name}"

    def state_forwards(self, app_label: str, state: ProjectState) -> None:
        if (app_label, self.model_name.lower()) not in state.models:
            raise LookupError(f"{self.describe()}: {app_label} has no such model at this point of its migrations")

    def database_forwards(self, *args: Any, **kwargs: Any) -> None:
        """The table stays as it is; `renames/migrating.py` moves the values."""

    database_backwards = database_forwards


class _CopyOperation(Operation):
    """`model_name` as in Django's operations; `column` and `ref` are the names of the two fields."""

    reversible = True
    reduces_to_sql = False

    def __init__(self, model_name: str, column: str, ref: str) -> None:
        self.model_name = model_name
        self.column = column
        self.ref = ref
        self.copied = f"{column}_copied"

    def state_forwards(self, app_label: str, state: ProjectState) -> None:
        pass

    def _rows(
        self, app_label: str, schema_editor: Any, state: ProjectState, *, add_column: bool = True
    ) -> models.QuerySet[Any] | None:
        """Returns all rows, through a model that also has the column of copied values.

        Returns None if the table is not migrated here, or if that column is missing and `add_column` is false.
        """
        connection = schema_editor.connection
        if connection.in_atomic_block:
            raise NotSupportedError(
                f"{type(self).__name__} would lock the table while it copies: set atomic = False on the migration"
            )
        state = state.clone()
        column = state.models[app_label, self.model_name.lower()].fields[self.column]
        options = {"null": True, "unique": False, "db_index": False, "db_column": None, "default": models.NOT_PROVIDED}
        _, _, args, given = column.deconstruct()
        copied = type(column)(*args, **{**given, **options})
        state.add_field(app_label, self.model_name.lower(), self.copied, copied, preserve_default=True)
        model = state.apps.get_model(app_label, self.model_name)
        if not self.allow_migrate_model(connection.alias, model):
            return None
        with connection.cursor() as cursor:
            known = connection.introspection.get_table_description(cursor, model._meta.db_table)
        if self.copied not in {each.name for each in known}:  # the column may exist from an interrupted run
            if not add_column:
                return None
            schema_editor.add_field(model, model._meta.get_field(self.copied))
        return cast("models.QuerySet[Any]", model._base_manager.using(connection.alias))

    def _field(self, rows: models.QuerySet[Any]) -> Any:
        """Returns the ref field of the project's current model."""
        return ref_field(apps.get_model(rows.model._meta.app_label, self.model_name), self.ref)

    def _write(self, rows: models.QuerySet[Any], values: Iterable[tuple[Any, Any]]) -> None:
        """Sets the refs of these rows; takes (pk, value) per row."""
        field = self._field(rows)
        default = field.decode(None)
        tasks = []
        for pk, value in values:
            name = field.pattern.name(pk, rows.db)
            # Without an idempotency key: doing it twice does no harm.
            command = Delete(name) if value is None or value == default else Write(name, field.check_value(value))
            tasks.append(Task(field.ref_using, command))
        _apply(tasks)

    def database_backwards(
        self, app_label: str, schema_editor: Any, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        """Writes the refs' values into the column, where they differ."""
        rows = self._rows(app_label, schema_editor, to_state)
        if rows is None:
            return
        for page in _pages(rows, self.column):
            field = self._field(rows)
            replies = backends.get_backend(field.ref_using).execute(
                [Read(field.pattern.name(pk, rows.db)) for pk, _ in page]
            )
            values = [(pk, old, field.decode(reply.data)) for (pk, old), reply in zip(page, replies, strict=True)]
            changed = [rows.model(pk=pk, **{self.column: new}) for pk, old, new in values if new not in (None, old)]
            rows.bulk_update(changed, [self.column], batch_size=ROWS)


class CopyToRefs(_CopyOperation):
    """Copies the values of a column into the refs of a field, in pages; no lock is held for longer than a page."""

    def describe(self) -> str:
        return f"Copy {self.model_name}.{self.column} to the refs of {self.ref}"

    def database_forwards(
        self, app_label: str, schema_editor: Any, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        rows = self._rows(app_label, schema_editor, to_state)
        for keys in () if rows is None else _pages(rows):
            page = cast("models.QuerySet[Any]", rows).filter(pk__gte=keys[0][0], pk__lte=keys[-1][0])
            page.update(**{self.copied: models.F(self.column)})
            self._write(page, page.values_list("pk", self.copied))

    def database_backwards(
        self, app_label: str, schema_editor: Any, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        super().database_backwards(app_label, schema_editor, from_state, to_state)
        rows = self._rows(app_label, schema_editor, to_state)
        if rows is not None:
            schema_editor.remove_field(rows.model, rows.model._meta.get_field(self.copied))


class FinishCopyToRefs(_CopyOperation):
    """Adds what was written to the column after it was copied, when nobody writes it any more."""

    def describe(self) -> str:
        return f"Copy late changes of {self.model_name}.{self.column} to the refs of {self.ref}"

    def database_forwards(
        self, app_label: str, schema_editor: Any, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        rows = self._rows(app_label, schema_editor, to_state, add_column=False)
        if rows is None:  # it had finished before
            return
        column: Any = rows.model._meta.get_field(self.column)
        before = Coalesce(self.copied, models.Value(column.get_default(), output_field=column))
        differs = ~models.Q(**{self.column: models.F("before")}) | models.Q(before=None)
        changed = rows.annotate(before=before).filter(differs)
        for page in _pages(changed, self.column, "before"):
            for pk, value, copied in page:
                if value != copied:  # in SQL, NULL equals nothing
                    self._finish_row(rows, pk, value, copied)
        schema_editor.remove_field(rows.model, rows.model._meta.get_field(self.copied))

    def _finish_row(self, rows: models.QuerySet[Any], pk: Any, value: Any, copied: Any) -> None:
        """Adds the difference to a counter exactly once, or sets any other value.

        Back end and database have no common transaction. So a marker is written in one step with the addition, and
        stays until the row has recorded it.
        """
        field = self._field(rows)
        if copied is None or value is None or not isinstance(field, DRefCounterField):
            self._write(rows, [(pk, value)])
            rows.filter(pk=pk).update(**{self.copied: value})
            return
        backend, name = backends.get_backend(field.ref_using), field.pattern.name(pk, rows.db)
        marker = name + COPIED_SUFFIX
        if backend.execute([Read(marker)])[0].data != value:
            add = Add(name, value - copied, field.decode(None), new_idempotency_key())
            _apply([Task(field.ref_using, add), Task(field.ref_using, Write(marker, value, op=add.op))])
        rows.filter(pk=pk).update(**{self.copied: value})
        backend.execute([Delete(marker, op=new_idempotency_key())])


def _pages(rows: models.QuerySet[Any], *fields: str) -> Iterator[list[tuple[Any, ...]]]:
    """`pages` with progress. A line break comes first, since `migrate` ends its line with " OK"."""
    count, shown_at = 0, time.monotonic()
    for page in pages(rows, *fields):
        yield page
        count += len(page)
        if time.monotonic() - shown_at >= PROGRESS_EVERY:
            shown_at = time.monotonic()
            sys.stderr.write(f"\n    {count:,} rows of {rows.model._meta.label} ...")
            sys.stderr.flush()


def _apply(tasks: list[Task]) -> None:
    for task, reply in apply(tasks):
        if reply.status is not Status.APPLIED:
            raise DRefError(f"the back end refused {task.command}: {reply.status.name}. Run the migration again.")
