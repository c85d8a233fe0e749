"""Refuses to reverse `CopyToRefs` if the values cannot be copied back.

Its migration is not atomic. After an error in the middle, the column would be back while the migration still counts as
applied, and every further attempt would fail.
"""

from typing import Any

from django.core.management import CommandError
from django.db import connections, migrations, models
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.operations.base import Operation

from dref_django.core.hooks.migration_steps import runs_own_code
from dref_django.fields.mirror.columns import pages
from dref_django.fields.names import Label
from dref_django.fields.renames.history import all_operations

from .destination import Destination


def may_change_data(operation: Operation) -> bool:
    """Whether reversing a migration operation may run custom Python or SQL, which could delete or change rows."""
    if isinstance(operation, migrations.RunPython):
        return operation.reverse_code is not migrations.RunPython.noop
    if isinstance(operation, migrations.RunSQL):
        return bool(operation.reverse_sql)
    return runs_own_code(operation)


def refuse_without_field(migration: migrations.Migration, label: Label, rows: models.QuerySet[Any]) -> None:
    if rows.exists():
        raise CommandError(
            f"{migration} was not reversed: {label} must still be a ref field while its values are copied back. "
            "Reverse the migration with the models that have the ref field, and change the models afterwards."
        )


def refuse_misfits(
    migration: migrations.Migration, operation: Any, source: Destination, rows: models.QuerySet[Any]
) -> None:
    """Raises `CommandError` if an integer or `CharField` column would reject or cut short a ref's value."""
    column = column_at(migration, operation, rows.db)
    if not isinstance(column, models.IntegerField | models.CharField):
        return
    for page in pages(rows):
        for pk, reply in source.read([pk for (pk,) in page], rows.db).items():
            value = source.field.decode(reply.data)
            if not _fits(value, column, connections[rows.db]):
                raise CommandError(
                    f"{migration} was not reversed: the value {value!r:.80} of {source.field} in the row {pk!r} does "
                    f"not fit its column, a {type(column).__name__}. Call set() on such refs with a value that fits."
                )


def column_at(migration: migrations.Migration, operation: Any, alias: str) -> Any:
    """Returns the model field that a `CopyToRefs` or `FinishCopyToRefs` copies from, as it is at that operation."""
    key = (migration.app_label, migration.name)
    loader = MigrationLoader(connections[alias])
    if key not in loader.graph.nodes:  # a squashed migration has replaced it
        loader = MigrationLoader(connections[alias], replace_migrations=False)
    if key not in loader.graph.nodes:  # it has no file
        return None
    state = loader.project_state(key, at_end=False)
    for each in all_operations(migration.operations):
        if each is operation:
            break
        each.state_forwards(migration.app_label, state)
    return state.models[migration.app_label, operation.model_name.lower()].fields.get(operation.column)


def _fits(value: Any, column: models.Field[Any, Any], connection: Any) -> bool:
    if isinstance(value, int) and isinstance(column, models.IntegerField):
        least, most = connection.ops.integer_field_range(column.get_internal_type())
        return bool(least <= value <= most)
    if isinstance(value, str) and column.max_length and connection.vendor != "sqlite":
        return len(value) <= column.max_length
    return True
