"""Inspects a column that a migration converts into a ref field."""

import sys
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from django.core.management import CommandError
from django.db import connections, models
from django.db.models.functions import Cast, Coalesce, Collate

from dref_django.core.progress import progress_printer
from dref_django.core.tables import has_table
from dref_django.fields.mirror.columns import pages

_EXACT_TEXT: Final[dict[str, Callable[[Cast], models.Func]]] = {
    "postgresql": partial(Collate, collation="C"),
    "sqlite": partial(Collate, collation="BINARY"),
    "mysql": partial(models.Func, function="HEX"),  # even its `_bin` collations ignore trailing spaces
}
"""For each database, a form of a text in which it ignores no difference."""
_IS_RESTRICTED: Final = (
    "SELECT row_security_active(own) AND pg_relation_size(own) + "
    "(SELECT coalesce(sum(pg_relation_size(relid)), 0) FROM pg_partition_tree(own)) > 0 "
    "FROM to_regclass(%(table)s) AS own"
)
"""A table without any stored page, as in a new database, has no rows to hide."""


def all_rows(model: type[models.Model], alias: str) -> models.QuerySet[Any]:
    """Returns a queryset of the model's rows, including those that its base manager hides."""
    managed = model._base_manager.using(alias)
    if type(model._base_manager) is models.Manager:
        return managed
    # A custom manager may also reveal rows, by setting what row-level security reads.
    plain: models.QuerySet[Any] = models.QuerySet(model, using=alias)
    return max(plain, managed, key=lambda rows: rows.count())


def is_restricted(rows: models.QuerySet[Any]) -> bool:
    """Whether PostgreSQL's row-level security may hide some of the table's rows from this connection."""
    connection = connections[rows.db]
    if connection.vendor != "postgresql":
        return False
    with connection.cursor() as cursor:
        cursor.execute(_IS_RESTRICTED, {"table": connection.ops.quote_name(rows.model._meta.db_table)})
        return bool(cursor.fetchone()[0])


def require_all_rows(rows: models.QuerySet[Any]) -> None:
    """Raises `CommandError` if row-level security may hide rows, whose values would be lost with their column."""
    if is_restricted(rows):
        raise CommandError(
            f"No column of {rows.model._meta.label} was converted: row-level security may hide rows, whose values "
            "would be lost. Run migrate with a database role that has BYPASSRLS."
        )


def column_names(rows: models.QuerySet[Any]) -> set[str]:
    """Returns the names of the columns that the table has in the database now, whatever its model says."""
    connection, table = connections[rows.db], rows.model._meta.db_table
    if not has_table(connection, table):
        return set()
    with connection.cursor() as cursor:
        return {each.name for each in connection.introspection.get_table_description(cursor, table)}


def may_differ(rows: models.QuerySet[Any], column: str, other: str) -> models.QuerySet[Any]:
    """Returns the rows in which `column` differs from the annotation `other`, or in which one of them is NULL.

    Text is compared exactly. Its collation may treat "cafe" and "Café" as equal, even if the model declares none.
    """
    connection = connections[rows.db]
    column_type = str(rows.model._meta.get_field(column).db_type(connection)).lower()
    exact = _EXACT_TEXT.get(connection.vendor)
    if exact is None or ("char" not in column_type and "text" not in column_type):
        return rows.filter(~models.Q(**{column: models.F(other)}) | models.Q(**{other: None}))
    # The casts give both sides one character set, and remove the padding of a `char` column.
    rows = rows.alias(
        dref_text=exact(Cast(column, models.TextField())), dref_other_text=exact(Cast(other, models.TextField()))
    )
    has_null = models.Q(dref_text=None) | models.Q(dref_other_text=None)
    return rows.filter(~models.Q(dref_text=models.F("dref_other_text")) | has_null)


def late_changes(rows: models.QuerySet[Any], column: str, copied: Any) -> Iterator[tuple[Any, ...]]:
    """Yields (primary key, value, copied value) for each row whose column has changed since `CopyToRefs` ran.

    If a row has no copied value, for example because it was inserted later, the column's default counts as copied.
    """
    field: Any = rows.model._meta.get_field(column)
    before = Coalesce(copied, models.Value(default_of(field), output_field=field))
    # A NULL that was copied has not changed, whatever the default is.
    rows = rows.alias(dref_copied=copied).exclude(dref_copied__isnull=True, **{f"{column}__isnull": True})
    candidates = may_differ(rows.annotate(dref_before=before), column, "dref_before")
    for page in pages_with_progress(candidates, column, "dref_before"):
        yield from (row for row in page if row[1] != row[2])


def pages_with_progress(rows: models.QuerySet[Any], *fields: str) -> Iterator[list[tuple[Any, ...]]]:
    """Yields the rows in chunks, and prints progress.

    Each message begins with a line break, because `migrate` leaves its line open to append " OK".
    """
    progress = progress_printer(lambda line: sys.stderr.write(f"\n    {line}"))
    count = 0
    for page in pages(rows, *fields):
        yield list(map(with_bytes, page))
        count += len(page)
        progress(f"rows of {rows.model._meta.label}", count)


def with_bytes(row: tuple[Any, ...]) -> tuple[Any, ...]:
    """Replaces each `memoryview`, which psycopg2 returns for a `BinaryField`, by the `bytes` of other drivers."""
    return tuple(bytes(value) if isinstance(value, memoryview) else value for value in row)


def default_of(column: Any) -> Any:
    """Returns the model field's `default` or `db_default`, or None if the database computes it."""
    if column.has_default() or column.db_default is models.NOT_PROVIDED:
        return column.get_default()
    if isinstance(column.db_default, models.Value):
        return column.db_default.value
    if hasattr(column.db_default, "resolve_expression"):
        return None
    return column.db_default


def has_constant_default(column: Any) -> bool:
    """Whether rows can be inserted without a value for this model field, and then all get the same one."""
    if getattr(column, "auto_now", False) or getattr(column, "auto_now_add", False):
        return False
    if column.has_default() and callable(column.default):
        return column.default in (bool, dict, float, int, list, str)
    if default_of(column) is not None:
        return True
    return column.null and not hasattr(column.db_default, "resolve_expression")
