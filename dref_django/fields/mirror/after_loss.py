"""Offers mirrored columns to `dref restore` while a loss is reported, because they are newer than any backup.

A restored ref gets a new version. If it came from the file, the flusher would take it for a later change, and overwrite
the last good copy.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from django.conf import settings
from django.db import DatabaseError

from dref_django.backends.base import Backend
from dref_django.core.commands import Data, Read
from dref_django.exceptions import InvalidName, Unavailable
from dref_django.fields.databases.ownership import ADVICE, Ownership

from .columns import Columns
from .flusher import Flusher, mirrored_columns


class SurvivingColumns:
    """The mirrored columns of one backend, as a `backups.restore.NewerCopy`. Call `open` first."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._flusher = Flusher(backend.params.alias)
        self.fields = [each.field for each in mirrored_columns() if each.field.ref_using == backend.params.alias]
        self.tables: list[tuple[Columns, str]] = []
        self.has_other_tenants = False
        """Whether refs were left out whose columns only another tenant can read."""

    def open(self) -> None:
        """Finds the tables. Raises an error if one cannot be read, or is in a database that does not own the refs."""
        self.tables = [(source.columns, alias) for source in self._flusher.sources() for alias in source.databases]
        for columns, alias in self.tables:
            columns.last_page(alias)
            if owner := Ownership(columns.field, alias).recorded_foreign_owner():
                raise Unavailable(f"The values belong to {owner}. {ADVICE}")

    def covered(self, names: Sequence[str]) -> set[str]:
        """Returns the names that have a column. A ref whose row is gone has none."""
        found: set[str] = set()
        others = set(names)
        for columns, alias in self.tables:
            pattern = columns.field.pattern
            by_key = {pattern.pk(name, alias): name for name in names if pattern.may_name(name)}
            by_key.pop(None, None)
            others.difference_update(by_key.values())
            with _reading(columns):
                found.update(pattern.name(row[0], alias) for row in columns.read(alias, list(by_key)))

        if getattr(settings, "DREF_FIELD_NAMESPACE", None):
            for name in others:
                if any(field.pattern.matches_in_any_namespace(name) for field in self.fields):
                    self.has_other_tenants = True
                    found.add(name)
        return found

    def differences(self, *, only_missing: bool) -> Iterator[tuple[str, Data]]:
        """Yields the name and the column's value of each ref that has another value."""
        for columns, alias in self.tables:
            default = columns.field.check_value(columns.field.decode(None))
            for page in _pages(columns, alias):
                replies = self._backend.execute([Read(name) for name in page])
                for (name, data), reply in zip(page.items(), replies, strict=True):
                    if reply.data is None:
                        is_due = data != default
                    else:
                        is_due = data != reply.data and not only_missing
                    if is_due:
                        yield name, data

    def finish(self) -> list[str]:
        """Gives the columns the versions of the restored refs, so that they follow them again. Returns any findings."""
        self._flusher.compare()
        return self._flusher.findings


def _pages(columns: Columns, alias: str) -> Iterator[dict[str, Data]]:
    """Yields the encoded values of a column, by the names of their refs."""
    name_of = columns.field.pattern.namer(alias)
    with _reading(columns):
        for rows in columns.pages(alias):
            page = {}
            for pk, value, _version in rows:
                with suppress(InvalidName):  # a row with too long a key has no ref
                    page[name_of(pk)] = columns.field.check_value(value)
            if page:
                yield page


@contextmanager
def _reading(columns: Columns) -> Iterator[None]:
    try:
        yield
    except DatabaseError as error:
        raise Unavailable(f"The mirrored column of {columns.field} cannot be read: {error}") from error
