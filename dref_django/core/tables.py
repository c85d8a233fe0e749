"""Looks for a table in a database."""

from collections.abc import Collection

from django.db.backends.base.base import BaseDatabaseWrapper


def has_table(connection: BaseDatabaseWrapper, table: str, *, include_views: bool = False) -> bool:
    """Whether the database has `table`, in any case that it ignores."""
    names = connection.introspection.table_names(include_views=include_views)
    return is_listed(table, names, connection)


def is_listed(table: str, names: Collection[str], connection: BaseDatabaseWrapper) -> bool:
    """Whether `table` is among the `names` from `table_names()`. SQLite and MySQL may list it in another case."""
    if table in names:
        return True
    return connection.features.ignores_table_name_case and table.lower() in map(str.lower, names)
