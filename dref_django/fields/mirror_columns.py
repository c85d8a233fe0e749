"""The two columns of a mirrored field, `score_mirror` (indexed) and `score_version`, and the UPDATE that writes them.

    Article.objects.filter(score__gt=100).order_by("-score")         # by score_mirror

Only the flusher writes them. One UPDATE covers many rows and changes a row only if its version is older, so that a late
or second flusher never replaces a newer value by an older one. On PostgreSQL it joins the rows with a list of values;
elsewhere it is a CASE, which every database that Django supports understands.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from django.core.exceptions import ImproperlyConfigured
from django.db import connections, models

from dref_django.core.commands import Data

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper

    from .definitions import DRefField

    _BigInteger = models.BigIntegerField[int, int]
    _Boolean = models.BooleanField[bool, bool]
else:
    _BigInteger = models.BigIntegerField
    _Boolean = models.BooleanField

ROWS: Final = 1000
"""Rows of one UPDATE on PostgreSQL."""
CASES: Final = 200
"""Rows of one UPDATE elsewhere, which takes up to four parameters per row; SQLite may allow 999."""
PAGE: Final = 1000
"""Rows that are compared at a time."""


class _Kept:
    """A column that `save()` leaves as it is in the database, whatever the instance has."""

    def pre_save(self, model_instance: models.Model, add: bool) -> Any:
        field: Any = self
        return field.get_default() if add else models.F(field.attname)


class MirroredInteger(_Kept, _BigInteger):
    def deconstruct(self) -> Any:
        name, _, args, kwargs = super().deconstruct()
        return name, "django.db.models.BigIntegerField", args, kwargs


class MirroredBoolean(_Kept, _Boolean):
    def deconstruct(self) -> Any:
        name, _, args, kwargs = super().deconstruct()
        return name, "django.db.models.BooleanField", args, kwargs


class Target(NamedTuple):
    """The new content of one row's mirrored columns."""

    pk: Any
    data: Data | None
    """None: the default."""
    version: int


def pages(rows: models.QuerySet[Any], *fields: str) -> Iterator[list[tuple[Any, ...]]]:
    """Rows as (pk, *fields), in order of the key."""
    after: Any = None
    while True:
        rest = rows if after is None else rows.filter(pk__gt=after)
        page = list(rest.order_by("pk").values_list("pk", *fields)[:PAGE])
        if page:
            yield page
        if len(page) < PAGE:
            return
        after = page[-1][0]


class Columns:
    """The two columns of one field."""

    def __init__(
        self, field: DRefField[Any], model: type[models.Model], name: str, value: models.Field[Any, Any]
    ) -> None:
        self.field = field
        self.model = model
        self.value = value
        self.version = MirroredInteger(default=0, editable=False, serialize=False)
        model.add_to_class(f"{name}_mirror", self.value)
        model.add_to_class(f"{name}_version", self.version)

    @property
    def names(self) -> tuple[str, str]:
        return self.value.attname, self.version.attname

    def keep(self, row: models.Model, using: str) -> None:
        """Copies the stored columns to the instance, so that the raw save of `loaddata` does not change them."""
        rows = self.model._base_manager.using(using).filter(pk=row.pk).values_list(*self.names)
        for values in rows:
            vars(row).update(zip(self.names, values, strict=True))

    def pages(self, using: str) -> Iterator[list[tuple[Any, Any, int]]]:
        """All rows as (pk, value, version), in order of the key."""
        return pages(self.model._base_manager.using(using), *self.names)

    def update(self, using: str, targets: Sequence[Target]) -> set[Any]:
        """Writes the targets whose version is newer than their row's. Returns the keys of rows that do not exist."""
        absent: set[Any] = set()
        connection = connections[using]
        rows = ROWS if connection.vendor == "postgresql" else CASES
        for start in range(0, len(targets), rows):
            batch = targets[start : start + rows]
            sql, parameters = self.statement(connection, batch)
            with connection.cursor() as cursor:
                cursor.execute(sql, parameters or None)  # with None, drivers need not scan for placeholders
                if cursor.rowcount < len(batch):
                    keys = [target.pk for target in batch]
                    there = self.model._base_manager.using(using).filter(pk__in=keys).values_list("pk", flat=True)
                    absent |= set(keys) - set(there)
        return absent

    def set_back(self, using: str, targets: Sequence[tuple[Target, int]]) -> None:
        """Writes targets that are not newer than their row, if the row still has the version that was read. Needed when
        a fail-over has set the ref back, or the ref has been absent so long that its version is forgotten."""
        value, number = self.names
        for target, version in targets:
            rows = self.model._base_manager.using(using).filter(pk=target.pk, **{number: version})
            rows.update(**{value: self.field.decode(target.data), number: target.version})

    def statement(self, connection: BaseDatabaseWrapper, targets: Sequence[Target]) -> tuple[str, list[Any]]:
        """The UPDATE and its parameters."""
        quote = connection.ops.quote_name
        key: Any = self.model._meta.pk
        if key.column is None:
            raise ImproperlyConfigured(f"{self.model._meta.label}: a row with a composite key cannot be mirrored")
        names = _Names(
            *map(quote, (self.model._meta.db_table, key.column, self.value.column, str(self.version.column)))
        )
        rows = [
            _Row(
                key.get_db_prep_value(target.pk, connection),
                self.value.get_db_prep_save(self.field.decode(target.data), connection),
                target.version,
            )
            for target in targets
        ]
        if connection.vendor == "postgresql":
            return _join(names, rows, key.rel_db_type(connection))
        return _cases(names, rows)


class _Names(NamedTuple):
    """Quoted SQL identifiers."""

    table: str
    pk: str
    value: str
    version: str


class _Row(NamedTuple):
    pk: Any
    value: Any
    version: int


def _join(names: _Names, rows: Sequence[_Row], key_type: str) -> tuple[str, list[Any]]:
    """Builds the UPDATE for PostgreSQL, which would evaluate every WHEN of a CASE for every row."""
    parameters: list[Any] = []
    listed = ", ".join(
        f"({_literal(pk, parameters, key_type)}, {_literal(value, parameters)}, {version})"
        for pk, value, version in rows
    )
    table, pk, value, version = names
    sql = (
        f"UPDATE {table} SET {value} = u.value, {version} = u.version "  # noqa: S608
        f"FROM (VALUES {listed}) AS u (pk, value, version) WHERE {table}.{pk} = u.pk AND {table}.{version} < u.version"
    )
    return sql, parameters


def _cases(names: _Names, rows: Sequence[_Row]) -> tuple[str, list[Any]]:
    """Builds an UPDATE that works on every database."""
    table, pk, value, version = names
    parameters: list[Any] = []

    def case(column: int, otherwise: str) -> str:
        whens = (f"WHEN {_literal(row.pk, parameters)} THEN {_literal(row[column], parameters)}" for row in rows)
        return f"CASE {pk} {' '.join(whens)} ELSE {otherwise} END"

    by_value, by_version = case(1, value), case(2, version)
    listed = ", ".join(_literal(row.pk, parameters) for row in rows)
    sql = (
        f"UPDATE {table} SET {value} = {by_value}, {version} = {by_version} "  # noqa: S608
        f"WHERE {pk} IN ({listed}) AND {version} < {case(2, version)}"
    )
    return sql, parameters


def _literal(value: Any, parameters: list[Any], cast: str = "") -> str:
    """Inlines integers (nearly all values) and booleans: a thousand parameters cost drivers as much as all else."""
    if type(value) is int:
        return str(value)
    if type(value) is bool:
        return str(value).upper()
    parameters.append(value)
    return f"CAST(%s AS {cast})" if cast else "%s"
