"""An ordinary column becomes a ref field, and a ref field a column, without a lost change."""

import threading
from typing import Any
from unittest.mock import patch

import pytest
from django.db import NotSupportedError, connections, models, transaction
from django.db.migrations.state import ModelState, ProjectState
from django.db.models import F

from dref_django.fields.operations import CopyToRefs, FinishCopyToRefs
from tests.fields.shop.models import Magazine

pytestmark = [
    pytest.mark.django_db(
        databases=["default", "pg"], transaction=True, available_apps=["dref_django", "tests.fields.shop"]
    ),
    pytest.mark.parametrize(
        "pair", [("default", "redis"), ("pg", "redis"), ("pg", "postgres")], indirect=True, ids="-".join
    ),
]
READERS = "Magazine", "readers_before", "readers"
NOTE = "Magazine", "note_before", "note"


def create(database: str, count: int) -> models.QuerySet[Magazine]:
    found = Magazine.objects.using(database)
    found.bulk_create(
        [Magazine(title=str(n), readers_before=n, note_before=f"note {n}" if n % 2 else None) for n in range(count)]
    )
    return found.order_by("pk")


@pytest.fixture
def rows(database: str) -> models.QuerySet[Magazine]:
    return create(database, 2100)


@pytest.fixture(params=["few", pytest.param("many", marks=pytest.mark.trial)])
def pages_of_rows(request, database, monkeypatch):
    """Two full pages and part of a third: small ones, or those of the real size."""
    if request.param == "many":
        return create(database, 2100)
    monkeypatch.setattr("dref_django.fields.mirror.columns.PAGE", 4)
    return create(database, 10)


def migrate(database: str, *operations: Any, backwards: bool = False) -> None:
    state = ProjectState()
    state.add_model(ModelState.from_model(Magazine))
    with connections[database].schema_editor(atomic=False) as editor:
        for operation in operations:
            move = operation.database_backwards if backwards else operation.database_forwards
            move("shop", editor, state, state)


def refs(rows: models.QuerySet[Magazine]) -> list[tuple[int, str | None]]:
    loaded: Any = rows
    return [(row.readers.loaded, row.note.loaded) for row in loaded.with_refs()]


def test_values_are_carried_over_with_what_both_releases_change_meanwhile(pages_of_rows) -> None:
    rows = pages_of_rows
    migrate(rows.db, CopyToRefs(*READERS), CopyToRefs(*NOTE))
    expected = [(n, f"note {n}" if n % 2 else None) for n in range(rows.count())]
    assert refs(rows) == expected

    rows.filter(readers_before__lt=3).update(readers_before=F("readers_before") + 10)  # by the old release
    first, second, third = rows[:3]
    first.readers.increment(100)  # by the new one
    second.note.set("new")
    rows.filter(pk=third.pk).update(note_before="old")
    rows.create(title="of the old release", readers_before=7)
    rows.create(title="of the new release", readers=8)
    for _ in range(2):  # running it again changes nothing
        migrate(rows.db, FinishCopyToRefs(*READERS), FinishCopyToRefs(*NOTE))
    assert refs(rows) == [(110, None), (11, "new"), (12, "old"), *expected[3:], (7, None), (8, None)]


def test_long_copy_shows_progress(rows, capsys):
    with patch("dref_django.core.progress.INTERVAL", 0):
        migrate(rows.db, CopyToRefs(*READERS))
    migrate(rows.db, FinishCopyToRefs(*READERS))
    assert "2,100 rows of shop.Magazine ..." in capsys.readouterr().err


def test_values_are_carried_back(pages_of_rows) -> None:
    rows = pages_of_rows
    migrate(rows.db, CopyToRefs(*READERS))
    migrate(rows.db, FinishCopyToRefs(*READERS))
    rows[5].readers.increment(1000)
    migrate(rows.db, FinishCopyToRefs(*READERS), backwards=True)
    rows[6].readers.increment(1000)
    migrate(rows.db, CopyToRefs(*READERS), backwards=True)
    assert list(rows.values_list("readers_before", flat=True)) == [*range(5), 1005, 1006, *range(7, rows.count())]
    with connections[rows.db].cursor() as cursor:
        columns = connections[rows.db].introspection.get_table_description(cursor, "shop_magazine")
    assert "readers_before_copied" not in {column.name for column in columns}


@pytest.mark.trial
def test_site_goes_on_while_values_are_copied(rows: models.QuerySet[Magazine]) -> None:
    if rows.db == "default":
        rows.update(readers_before=F("readers_before") + 1)  # SQLite lets one write at a time
    over, counted = threading.Event(), 0

    def old_release() -> None:
        nonlocal counted
        try:
            while not over.is_set():
                counted += (
                    Magazine.objects.using("pg").filter(title="2099").update(readers_before=F("readers_before") + 1)
                )
        finally:
            connections.close_all()

    thread = threading.Thread(target=old_release)
    if rows.db == "pg":
        thread.start()
    try:
        migrate(rows.db, CopyToRefs(*READERS))
    finally:
        over.set()
        if rows.db == "pg":
            thread.join()
    migrate(rows.db, FinishCopyToRefs(*READERS))
    assert rows.get(title="2099").readers.get() == 2099 + (counted if rows.db == "pg" else 1)


def test_one_long_transaction_is_refused(database: str) -> None:
    editor, state = connections[database].schema_editor(), ProjectState()
    with transaction.atomic(using=database):
        with pytest.raises(NotSupportedError, match="atomic = False"):
            CopyToRefs(*READERS).database_forwards("shop", editor, state, state)


def test_interrupted_finish_adds_nothing_twice(database: str) -> None:
    rows = Magazine.objects.using(database).all()
    row = rows.create(title="one", readers_before=1)
    migrate(database, CopyToRefs(*READERS))
    rows.update(readers_before=11)
    with patch.object(models.QuerySet, "update", side_effect=KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
        migrate(database, FinishCopyToRefs(*READERS))
    for _ in range(20):  # more than an entry remembers idempotency keys
        row.readers.increment()
    migrate(database, FinishCopyToRefs(*READERS))
    assert row.readers.get() == 31
