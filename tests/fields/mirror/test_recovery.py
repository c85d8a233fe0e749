"""Changes that are made after a data loss survive the recovery."""

from functools import partial

import pytest
from django.core.management import CommandError

from dref_django.backends.identity import comparison, damage, guard
from dref_django.core.commands import MUTATIONS, Delete, Write
from dref_django.fields.conversions.dropped_mirror import save_ahead
from dref_django.fields.mirror import comparison as columns_comparison
from dref_django.fields.mirror import markers
from dref_django.fields.mirror.flusher import Flusher
from tests.fields.counted import sent
from tests.fields.mirror.databases import ON_SERVER
from tests.fields.mirror.flushers import backend, columns, forget, once, put_column, rows  # noqa: F401
from tests.fields.shop.models import Article
from tests.support.patience import PATIENCE

# ruff: noqa: F811 -- the fixtures are imported

pytestmark = pytest.mark.django_db(databases=["default", "pg"], transaction=True)


@pytest.fixture
def row(rows):
    """Its ref and its column have 10."""
    once()
    return rows[0]


def lose_change(row, column):
    put_column(row, column, row.score.version() + 1)


def recover(backend):
    comparison.accept(backend)
    assert once("--missing=restore").err == ""


def test_sales_stay_sold_after_a_crash_that_has_lost_other_values(backend, row):
    damage.note(backend, damage.Cause.SET_BACK)
    row.score.decrement(10)
    assert (once().err, columns()[0]) == ("", 0)
    recover(backend)
    assert row.score.get() == 0


@pytest.mark.parametrize("column", [8, 50], ids=["lost sales", "lost delivery"])
@pytest.mark.parametrize("is_accepted", [False, True])
def test_sales_stay_sold_although_the_column_was_found_ahead(backend, row, caplog, column, is_accepted):
    lose_change(row, column)
    damage.note(backend, damage.Cause.SET_BACK)
    assert "in 1 of its rows" in once().err
    if is_accepted:
        comparison.accept(backend)
    row.score.decrement(7)
    assert (once().err, columns()[0]) == ("", 3)
    recover(backend)
    assert row.score.get() == 3
    assert f"row {row.pk} had {column}, now 3" in caplog.text


@pytest.mark.parametrize("cause", [damage.Cause.SET_BACK, damage.Cause.EVICTED])
def test_flag_that_is_switched_off_stays_off(backend, row, cause):
    row.hot.set(True)
    once()
    damage.note(backend, cause)
    row.hot.set(False)
    once()
    recover(backend)
    assert (row.hot.get(), Article.objects.using(ON_SERVER).filter(hot=True).count()) == (False, 0)


def test_row_that_was_never_flushed_keeps_its_sale_and_its_lost_flag(request, backend):
    row = Article.objects.using(ON_SERVER).create(score=10, hot=True)
    forget(request, backend, row.hot.name)
    damage.note(backend, damage.Cause.SET_BACK)
    row.score.decrement()
    once()
    recover(backend)
    assert (row.score.get(), row.hot.get()) == (9, True)


def test_counter_with_a_time_to_live_may_fall_unless_it_was_evicted(backend, row):
    row.score.expire("1h")
    once()
    row.score.decrement()
    assert (once().err, columns()[0]) == ("", 9)
    damage.note(backend, damage.Cause.EVICTED)
    row.score.set(2)
    assert ("in 1 of its rows" in once().err, columns()[0]) == (True, 9)


@pytest.mark.parametrize(("cause", "evictions"), [(damage.Cause.EVICTED, 0), (damage.Cause.SET_BACK, 1)])
def test_counter_that_is_evicted_during_a_recovery_keeps_its_column(backend, row, rows, monkeypatch, cause, evictions):
    monkeypatch.setattr(backend, "evictions", lambda: evictions)
    lose_change(row, 50)
    damage.note(backend, cause)
    for score in (25, 26, 2):  # at last it starts again
        rows[1].score.set(score)
        once()
    assert columns() == [50, 26, 30]


def test_sales_after_the_restore_of_an_emptied_store_stay_sold(request, backend, row, monkeypatch):
    monkeypatch.setattr(columns_comparison, "find_loss", lambda _: comparison.Loss("default", 1, 2))
    forget(request, backend, row.score.name)
    assert "missing -> 10" in once("--missing=restore").out
    row.score.decrement(4)
    assert "0 refs restored" in once("--missing=restore").out
    assert (row.score.get(), columns()[0]) == (6, 6)


def test_refilled_rows_follow_their_sales_while_another_column_stays_ahead(backend, row, rows, monkeypatch):
    monkeypatch.setattr(columns_comparison, "find_loss", lambda _: comparison.Loss("default", 1, 2))
    lose_change(row, 50)
    put_column(rows[1], 1, 1)  # it was sold out before the loss
    for score in (25, 25, 24):
        once()
        rows[1].score.set(score)
        rows[2].score.set(score + 10)
        once()
    assert columns() == [50, 24, 34]


def test_row_that_is_deleted_during_a_comparison_is_not_ahead(backend, row):
    score = Article.score.field.columns
    lose_change(row, 8)
    page = score.last_page(ON_SERVER)
    row.delete()
    source = columns_comparison.MirrorSource(score, [ON_SERVER])
    assert columns_comparison.Comparison(backend, source, ON_SERVER).differences(page).ahead == []


def test_dry_run_lists_the_rows_and_writes_nothing(backend, row, rows):
    lose_change(row, 8)
    rows[1].score.increment()
    with sent(backend) as batches:
        said = once("--missing=restore", "--dry-run")
    assert said.out.splitlines()[0] == f"shop.Article.score, row {row.pk} in {ON_SERVER!r}: 10 -> 8"
    assert [command for batch in batches for command in batch if isinstance(command, MUTATIONS)] == []
    assert "requires --missing restore" in once("--missing=reset", "--dry-run").err
    assert columns() == [8, 20, 30]


@pytest.mark.parametrize(("sold", "left"), [(1, 8), (10, 0)])
def test_restore_shows_a_row_first_and_puts_no_concurrent_sale_back(row, sold, left):
    lose_change(row, 8)
    seen = []

    def sell_once(line):
        seen.append(row.score.get())
        if len(seen) == 1:
            row.score.decrement(sold)

    Flusher("default", databases=[ON_SERVER]).restore_missing(sell_once)
    assert (seen, row.score.get()) == ([10, 10 - sold], left)


def test_restore_does_not_count_a_row_that_it_has_skipped(row):
    lose_change(row, 8)
    assert Flusher("default", databases=[ON_SERVER]).restore_missing(lambda _: row.score.set(0)) == 0


def test_flush_takes_one_round_trip_before_a_loss_and_after_the_recovery(backend, row):
    flusher = Flusher("default", databases=[ON_SERVER])
    for _ in range(2):
        score = row.score.increment()
        with sent(backend) as batches:
            flusher.flush(flusher.sources(), [row.score.name], None)
        assert (len(batches), columns()[0]) == (1, score)
        lose_change(row, 50)
        damage.note(backend, damage.Cause.SET_BACK)
        recover(backend)


def test_full_pass_of_a_healthy_store_reads_no_marker(backend, row):
    row.score.increment()
    with sent(backend) as batches:
        once()
    reads = [read(row.score.name) for read in (markers.read, markers.read_reverted, markers.read_falling)]
    assert not [command for batch in batches for command in batch if command in reads]
    assert columns()[0] == 11


def test_column_stays_ahead_for_as_long_as_its_own_marker_is_renewed(backend, row):
    lose_change(row, 2)
    with sent(backend) as batches:
        once()
    row.score.decrement()
    renewed = markers.read_reverted(row.score.name).name
    writes = [command for batch in batches for command in batch if isinstance(command, Write)]
    for name in {write.name for write in writes if write.ttl == markers.LIFE} - {renewed}:
        backend.execute([Delete(name)])  # it would expire after a month
    assert ("in 1 of its rows" in once().err, columns()[0]) == (True, 2)


def test_second_loss_on_a_row_replaces_the_marker_of_the_first(backend, row):
    lose_change(row, 2)
    backend.execute([markers.reverted(row.score.name, 6)])  # the first loss had reverted it only that far
    once()
    row.score.decrement()
    assert ("in 1 of its rows" in once().err, columns()[0]) == (True, 2)


def test_dropping_a_column_fills_a_missing_ref_and_overwrites_no_other(request, backend, row, rows):
    lose_change(row, 50)
    forget(request, backend, rows[1].score.name)
    source = columns_comparison.MirrorSource(Article.score.field.columns, [ON_SERVER])
    ahead = columns_comparison.Comparison(backend, source, ON_SERVER).next_page().ahead
    with pytest.raises(CommandError, match="50 --new  # now 10"):
        save_ahead("shop.0002", Article.score.field, ON_SERVER, ahead)
    assert [each.score.get() for each in rows] == [10, 20, 30]


def test_restore_says_which_refs_would_lose_a_later_change(backend, row):
    damage.note(backend, damage.Cause.EVICTED)
    row.score.decrement(4)
    assert "6 -> 10 (discards newer changes to the ref)" in once("--missing=restore", "--dry-run").out
    assert "6 -> 10 (discards newer changes to the ref)" in once("--missing=restore").out


def test_new_rows_column_is_kept_if_the_flusher_is_back_before_the_next_check(request, backend, settings, monkeypatch):
    settings.SILENCED_SYSTEM_CHECKS = [comparison.CHECK_ID]  # no record in the database
    backend.guard = monitor = guard.StoreMonitor(backend)
    row = Article.objects.using(ON_SERVER).create(score=50)
    forget(request, backend, row.score.name)  # as by a crash
    monkeypatch.setattr(monitor, "is_active", lambda: True)
    monkeypatch.setattr(monitor, "loss", partial(monitor.loss, PATIENCE))
    Flusher("default", databases=[ON_SERVER]).compare()
    assert columns() == [50]
