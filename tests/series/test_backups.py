"""Series in backups, and in a move to another backend."""

from decimal import Decimal

import pytest

from dref_django.backends.contents import all_rows
from dref_django.backups.backup import back_up
from dref_django.backups.copy import Copier, no_progress
from dref_django.backups.file import BackupReader
from dref_django.backups.receipts import Receipts, forget
from dref_django.backups.restore import Restore
from dref_django.exceptions import Unavailable
from tests.series.conftest import added, series, totals
from tests.support.kinds import installed, make


@pytest.fixture(params=["memory", "postgres", "cluster"])
def sides(request):
    """The source, and a target with the alias "new" and another codec."""
    with installed(make("memory", request)) as old:
        with installed(make(request.param, request, alias="new", codec="json"), "new") as new:
            yield old, new


def test_a_backup_restores_values_and_times_to_live(sides, tmp_path):
    old, new = sides
    added(series(), Decimal("1.10"), Decimal("2.20"))
    back_up(old, tmp_path / "backup", no_progress, print)
    with (tmp_path / "backup").open("rb") as file:
        Restore(BackupReader(file), new, no_progress, print).run()
    assert totals(added(series(using="new"), 1)) == [Decimal("4.30")] * 3
    assert all(row.left for row in all_rows(new.execute) if row.name.startswith("dref.series:"))


def test_one_copy(sides):
    added(series(), 5)
    copier = Copier(*sides)
    copier.check()
    copier.copy_once(no_progress)
    assert totals(series(using="new")) == [5] * 3


def test_a_move_keeps_what_is_added_on_both_sides(sides):
    here, there, copier = series(), series(using="new"), Copier(*sides)
    for _ in range(3):
        added(here, Decimal("0.10"))
        added(there, 100)
        copier.refresh()
    Copier(*sides).refresh()
    assert totals(there) == [Decimal("300.30")] * 3
    assert [there.total("1h", of) for of in ("count", "min", "max")] == [6, Decimal("0.10"), 100]
    forget(sides[1])
    assert not [row.name for row in all_rows(sides[1].execute) if "copied" in row.name]


def test_an_interrupted_move_adds_nothing_twice(sides, monkeypatch):
    def away(*_):
        raise Unavailable("away")

    added(series(), 5)
    with monkeypatch.context() as patch, pytest.raises(Unavailable):  # noqa: PT012
        patch.setattr(Receipts, "send", away)
        Copier(*sides).refresh()
    Copier(*sides).refresh()
    assert totals(series(using="new")) == [5] * 3


def test_a_move_may_replace_and_follows_a_deletion(sides):
    here, there = added(series(), 5), added(series(using="new"), 100)
    copier = Copier(*sides, overwrite=True)
    copier.refresh()
    assert there.total("90d") == 5
    added(series("other"), 1)
    here.delete()
    copier.refresh()
    assert totals(there) == [0] * 3
    added(there, 1)
    added(here, 2)
    copier.refresh()
    assert totals(there) == [3] * 3
