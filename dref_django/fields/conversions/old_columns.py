"""Inspects a column that a migration converts into a ref field."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.core.management import CommandError
from django.db import connections, models
from django.db.models.functions import Cast, Collate

from dref_django.backends import settings as conf
from dref_django.core.tables import has_table
from dref_django.fields.definitions import DRefField
from dref_django.fields.mirror.columns import pages

_EXACT_TEXT: Final[dict[str, Callable[[Cast], models.Func]]] = {
    "postgresql": partial(Collate, collation="C"),
    "sqlite": partial(Collate, collation="BINARY"),
    "mysql": partial(models.Func, function="HEX"),  # even its `_bin` collations ignore trailing spaces
}
"""For each database, a form of a text in which it ignores no difference."""


def all_rows(model: type[models.Model], alias: str) -> models.QuerySet[Any]:
    """Returns a queryset of the model's rows, including those that its base manager hides."""
    managed = model._base_manager.using(alias)
    if type(model._base_manager) is models.Manager:
        return managed
    # A custom manager may also reveal rows, by choosing the tenant for row-level security.
    plain: models.QuerySet[Any] = models.QuerySet(model, using=alias)
    return max(plain, managed, key=lambda rows: rows.count())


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


def default_of(column: Any) -> Any:
    """Returns the model field's `default` or `db_default`, or None if the database computes it."""
    if column.has_default() or column.db_default is models.NOT_PROVIDED:
        return column.get_default()
    if isinstance(column.db_default, models.Value):
        return column.db_default.value
    if _is_expression(column.db_default):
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
    return column.null and not _is_expression(column.db_default)


def _is_expression(value: object) -> bool:
    return hasattr(value, "resolve_expression")


def require_backend(field: DRefField[Any], rows: models.QuerySet[Any], *columns: str) -> None:
    """Raises `CommandError` if the columns have values for `field`, but a production site has not set its backend."""
    if not conf.is_forgotten() or conf.is_test_run():
        return
    empty = (None, field.decode(None))
    for page in pages(rows, *columns):
        if any(value not in empty for _, *values in page for value in values):
            raise CommandError(
                f"The column for {field} was not converted: DREF_BACKEND is not set, so its values would be lost when "
                'this command ends. Set it to the backend of the site, or to "memory" if the values are not needed.'
            )
