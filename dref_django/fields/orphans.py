"""Finds refs whose row is gone, after raw SQL, TRUNCATE, or a crash between the commit and the deletion of the refs."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from django.apps import apps
from django.db import connections, models, router

from dref_django import backends
from dref_django.backends.recipes import pages
from dref_django.core.commands import Delete, Scan, Status

from .definitions import DRefField, declared_fields

PAGE: Final = 500
"""Refs whose rows are looked up in one query."""


class Orphan(NamedTuple):
    field: DRefField[Any]
    name: str
    pk: Any
    version: int

    def delete(self) -> bool:
        """Deletes the ref unless it has changed since it was found. Returns whether it was deleted."""
        (reply,) = backends.get_backend(self.field.ref_using).execute([Delete(self.name, self.version)])
        return reply.status is Status.APPLIED


def fields_with_tables(labels: list[str] | None = None) -> list[DRefField[Any]]:
    """Every ref field that names refs; `labels` as `["shop", "blog.Article"]`. Raises LookupError for unknown ones."""
    chosen: list[type[models.Model]] = []
    for label in labels or []:
        chosen += [apps.get_model(label)] if "." in label else apps.get_app_config(label).get_models()
    return [field for field in declared_fields(tuple(chosen or apps.get_models())) if field.owner._meta.managed]


def databases_of(field: DRefField[Any], chosen: list[str] | None = None) -> list[list[str]]:
    """Returns the databases that have the field's table, grouped by the namespace of their refs."""
    found: dict[str, list[str]] = {}
    for alias in chosen or connections:
        if router.allow_migrate_model(alias, field.owner):
            tables = connections[alias].introspection.table_names()
            if field.owner._meta.db_table in tables:
                found.setdefault(field.pattern.prefix(alias), []).append(alias)
    return list(found.values())


def orphans(field: DRefField[Any], databases: list[str], older_than: float) -> Iterator[Orphan]:
    """Yields, sorted by name, the refs whose row is in none of `databases`. These must share one namespace.

    Those that changed less than `older_than` seconds ago are left out: their row may be in a transaction that has not
    committed yet. (A version is the time of the change, by the back end's clock.)
    """
    backend = backends.get_backend(field.ref_using)
    newest = (backend.clock.now() or time.time_ns() // 1000) - older_than * 1e6
    for page in pages(backend, Scan(field.pattern.prefix(databases[0]), limit=PAGE)):
        rows = [row for row in page if row.version <= newest]
        keys = {row: field.pattern.pk(row.name, databases[0]) for row in rows}
        sought = field.owner._base_manager.filter(pk__in=[pk for pk in keys.values() if pk is not None])
        existing = {pk for alias in databases for pk in sought.using(alias).values_list("pk", flat=True)}
        for row, pk in keys.items():
            if pk is not None and pk not in existing:
                yield Orphan(field, row.name, pk, row.version)
