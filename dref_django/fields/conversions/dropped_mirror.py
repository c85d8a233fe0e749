"""Saves values that only a mirrored column has, before `migrate` drops that column from a ref field that stays."""

import json
import shlex
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from django.core.management import CommandError
from django.db import migrations, models

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.backends.identity.comparison import find_loss
from dref_django.core.commands import ABSENT, Status, Write
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.fields.databases.ownership import ADVICE, Ownership
from dref_django.fields.definitions import DRefField
from dref_django.fields.mirror.columns import Columns
from dref_django.fields.mirror.comparison import Comparison, MirrorSource, Pair
from dref_django.refs import bulk

from .destination import Destination

SHOWN: Final = 20


class _OldColumns(Columns):
    """The mirrored columns of a historical model, as a migration sees it."""

    def __init__(self, destination: Destination, model: Any) -> None:
        self.field, self.model = destination.field, model
        self.value = model._meta.get_field(f"{destination.label.field}_mirror")
        self.version = model._meta.get_field(f"{destination.label.field}_version")


class _OldComparison(Comparison):
    """Compares mirrored columns with their refs, using the ref names from before `migrate` renames any field."""

    destination: Destination

    def _namer(self) -> Callable[[Any], str]:
        return partial(self.destination.name, alias=self.database)

    def _pairs(self, rows: Sequence[tuple[Any, Any, int]]) -> list[Pair]:
        unwritten = self.source.columns.value.get_default(), 0
        return super()._pairs([row for row in rows if row[1:] != unwritten])


def find_ahead(destination: Destination, rows: models.QuerySet[Any]) -> list[Pair]:
    """Returns the rows whose mirrored column has changes that the store has lost.

    It marks them in the store, so they are still found after `dref accept` has dismissed the loss. The list is empty in
    a test run, and for a backend that lives only in this process.
    """
    backend = backends.get_backend(destination.field.ref_using)
    if backend.is_process_local or conf.is_test_run():
        return []
    comparison = _OldComparison(backend, MirrorSource(_OldColumns(destination, rows.model), [rows.db]), rows.db)
    comparison.destination = destination
    ahead: list[Pair] = []
    for found in iter(comparison.next_page, None):
        ahead += found.ahead
        comparison.record(found)
    return ahead


def save_ahead(migration: migrations.Migration, field: DRefField[Any], alias: str, ahead: list[Pair]) -> None:
    """Recreates lost refs from their mirrored columns, before a migration drops those columns.

    Raises `CommandError` if such a ref has a value already, or if another database is or may be the owner.
    """
    backend = backends.get_backend(field.ref_using)
    stop = (
        f"{migration} was not started: it drops the mirrored column of {field}, which has the last copy of some values."
    )
    if Ownership(field, alias).is_foreign(has_rows=True):
        raise CommandError(f"{stop} {find_loss(backend) or ADVICE}")
    commands = []
    for pair in ahead:
        write = Write(pair.name, field.check_value(pair.value), ABSENT, op=new_idempotency_key())
        (reply,) = bulk.apply(backend, [write])
        if reply.status is not Status.APPLIED:
            group, _, name = pair.name.rpartition(GROUP_SEPARATOR)
            words = [name, json.dumps(pair.value), "--new", *(["--group", group] if group else [])]
            words += [] if field.ref_using == conf.DEFAULT_ALIAS else ["--using", field.ref_using]
            commands.append(f"\nmanage.py dref set {shlex.join(words)}  # now {field.decode(reply.data)}")
    if commands:
        raise CommandError(
            f"{stop} The refs of {len(commands):,} rows differ from their columns. Run the commands below, then "
            "migrate again. Alternatively, with code that still has mirror=True, run `manage.py dref mirror --once "
            "--missing restore` to keep the columns' values, or `--missing reset` to keep the refs' "
            f"values.{''.join(commands[:SHOWN])}"
        )
