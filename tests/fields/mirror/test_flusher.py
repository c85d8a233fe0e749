"""The flusher outlives failures, makes way for the site's transactions, and keeps columns that are the last copy."""

# ruff: noqa: F811 -- the fixtures are imported

import threading

import pytest
from django.db import transaction

from dref_django import LockLost, Unavailable, lock
from dref_django.backends import settings as conf
from dref_django.backends.identity import comparison, guard, store_id
from dref_django.core.commands import Add, Write
from dref_django.core.concurrency.supervisor import failures
from dref_django.fields.databases import ownership
from dref_django.fields.mirror import changes, markers
from dref_django.fields.mirror.flusher import Flusher, mirrored_tables, reported_trouble
from dref_django.fields.mirror.writer import ColumnWriter, Target
from dref_django.fields.names import Pattern
from dref_django.locks.handle import LockHandle
from dref_django.monitoring import health
from dref_django.streams.hub import get_hub
from tests.fields.mirror.databases import ON_SERVER, OTHER
from tests.fields.mirror.flushers import (  # noqa: F401
    backend,
    columns,
    flushing,
    forget,
    in_thread,
    once,
    put_column,
    pytestmark,
    rows,
    soon,
)
from tests.fields.mirror.status_command import of_score
from tests.fields.shop.models import Article
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.scripted import ScriptedBackend


class TestFollowing:
    @pytest.mark.parametrize("backend", ["memory", "redis", "cluster", "postgres", "raft"], indirect=True)
    def test_follows_changes_and_expiry_without_a_copy_of_the_refs(self, backend, rows):
        with flushing():
            rows[0].score.increment()
            rows[1].score.set(5, ttl=0.3)
            rows[2].score.delete()
            soon(11, 1, 1)
            assert not [name for name in list(get_hub(backend).entries) if "article" in name]

    def test_flushers_of_two_databases_work_side_by_side(self, rows):
        other = Flusher("default", databases=[OTHER])
        with lock(other.lock_name, ttl=FOR_EVER), flushing():  # held as by `dref mirror --database`
            soon(10, 20, 30)

    def test_leaves_the_fields_of_another_backend_alone(self, request, rows):
        once()
        with installed(make("memory", request), "other"):
            Flusher("other", databases=[ON_SERVER]).compare()
            assert (columns(), mirrored_tables("other"), ownership.of_all_fields("other")) == ([10, 20, 30], [], [])

    def test_more_changes_than_fit_into_a_page_are_all_written(self, backend, rows, monkeypatch):
        monkeypatch.setattr("dref_django.fields.mirror.flusher.PAGE", 1)
        with flushing():
            for step in (1, 2):  # the first may be found by the comparison at the start
                backend.execute([Add(row.score.name, 1) for row in rows])
                soon(10 + step, 20 + step, 30 + step)

    def test_change_before_the_row_is_committed_is_written_once_it_is(self, backend, rows):
        with flushing():
            with transaction.atomic(ON_SERVER):
                Article.objects.using(ON_SERVER).create().score.set(7)
                rows[0].score.increment()
                wait_until(lambda: columns()[0] == 11, "the flusher to pass the new row", PATIENCE)
            soon(11, 20, 30, 7)

    @pytest.mark.parametrize("backend", [lambda: ScriptedBackend(heartbeat=0.1)], indirect=True)
    def test_lost_notification_is_made_up_for(self, backend, rows, monkeypatch):
        monkeypatch.setattr("dref_django.fields.mirror.flusher.REST", 0)
        with flushing():
            backend.write_silently(rows[0].score.name, 11)
            soon(11, 20, 30)

    def test_more_changes_than_it_keeps_are_found_by_comparing(self, rows, monkeypatch):
        monkeypatch.setattr(changes, "MAX_NAMES", 0)
        with flushing():
            rows[2].score.increment()
            soon(10, 20, 31)

    def test_page_that_fails_is_read_again_without_starting_over(self, backend, rows, monkeypatch):
        names, read, execute = [row.score.name for row in rows], [], backend.execute

        def fail_once(commands, **options):
            if getattr(commands[0], "name", "") in names:
                read.append(names.index(commands[0].name))
                if read == [0, 1]:
                    raise Unavailable("too slow")
            return execute(commands, **options)

        monkeypatch.setattr("dref_django.fields.mirror.columns.PAGE", 1)
        monkeypatch.setattr(backend, "execute", fail_once)
        with flushing():
            assert (read[:4], columns()) == ([0, 1, 1, 2], [10, 20, 30])

    def test_any_error_is_shown_and_outlived(self, backend, rows, monkeypatch):
        def fail(*_):
            raise TimeoutError

        with flushing():
            with monkeypatch.context() as patch:
                patch.setattr(ColumnWriter, "update", fail)
                rows[0].score.increment()
                wait_until(lambda: "TimeoutError" in str(failures("default")), "the failure", PATIENCE)
                wait_until(lambda: "TimeoutError" in str(reported_trouble(backend)), "the report", PATIENCE)
            soon(11, 20, 30)
            wait_until(lambda: not failures("default") + reported_trouble(backend), "the recovery", PATIENCE)

    def test_invalid_value_stops_no_other_row(self, backend, rows):
        with flushing():
            backend.execute([Write(rows[0].score.name, b"\xa1x"), Write(rows[1].score.name, 21)])
            soon(10, 21, 30)
        assert f"of the row {rows[0].pk} is not mirrored" in once().err


class TestLockedRows:
    def test_transaction_of_the_site_is_not_held_up(self, rows):
        with flushing():
            with transaction.atomic(ON_SERVER):
                rows[1].save()
                for row in rows:
                    row.score.increment()
                soon(11, 20, 31)
                rows[0].save()
                rows[2].save()
                wait_until(lambda: of_score()["waiting"] == 1, "the report", PATIENCE)
                assert of_score()["lag"] > 0
            soon(11, 21, 31)
            wait_until(lambda: of_score()["lag"] == 0, "the next report", PATIENCE)
            assert of_score()["flushed"] >= 6
            assert of_score()["last_flush"] <= of_score()["reported"]

    def test_single_comparison_writes_the_locked_row_later(self, rows):
        is_locked = threading.Event()

        def compare():
            is_locked.wait(PATIENCE)
            Flusher("default", databases=[ON_SERVER]).compare()

        with in_thread(compare), transaction.atomic(ON_SERVER):
            rows[1].save()
            is_locked.set()
            soon(10, 1, 30)
        assert columns() == [10, 20, 30]

    def test_row_that_another_flusher_has_written_does_not_count_as_locked(self, rows):
        put_column(rows[0], 7, 9)
        left = ColumnWriter(Article.score.field.columns).update(ON_SERVER, [Target(rows[0].pk, 3, 5, replaces=8)])
        assert (left.locked, columns()[0]) == ([], 7)

    def test_single_comparison_does_not_wait_for_ever(self, rows, monkeypatch):
        monkeypatch.setattr("dref_django.fields.mirror.flusher.LOCKED_WAIT", 0)
        said = []
        with transaction.atomic(ON_SERVER):
            rows[1].save()
            with in_thread(lambda: said.append(once().err)):
                pass
        assert f"the row {rows[1].pk} has been locked" in said[0]

    @pytest.mark.mysql
    @pytest.mark.parametrize(("version", "replaces"), [(5, None), (5, 0), (0, 0)])
    def test_update_says_which_rows_it_skipped(self, rows, version, replaces):
        targets, results = [Target(pk, 7, version, replaces) for pk in (rows[0].pk, rows[1].pk, -1)], []

        def update():
            results.append(ColumnWriter(Article.score.field.columns).update(ON_SERVER, targets))

        with transaction.atomic(ON_SERVER):
            rows[1].save()
            with in_thread(update):
                pass
        assert (results, columns()) == ([({-1}, [targets[1]])], [7, 1, 1])


class TestLastCopy:
    @pytest.fixture(params=["renamed", "another store"])
    def missing(self, request, rows, monkeypatch):
        once()
        if request.param == "renamed":
            monkeypatch.setattr(Article.score.field, "pattern", Pattern("post.{pk}.score", None, Article, "score"))
            yield
        else:
            with installed(make("redis", request)):
                yield

    def test_columns_are_kept_and_can_be_restored(self, missing):
        for _ in range(2):
            assert "in 3 of its rows" in once().err
            assert columns() == [10, 20, 30]
        restored = once("--missing=restore")
        assert ("3 refs restored" in restored.out, restored.err) == (True, "")
        assert [row.score.get() for row in Article.objects.using(ON_SERVER).order_by("pk")] == columns() == [10, 20, 30]

    def test_running_flusher_reports_them_and_they_can_be_reset(self, missing):
        with flushing():
            wait_until(lambda: "--missing reset" in of_score()["trouble"], "the report", PATIENCE)
        assert "--missing reset" in str(health.check(timeout=PATIENCE).reasons)
        assert columns() == [10, 20, 30]
        assert (once("--missing=reset").err, columns()) == ("", [1, 1, 1])

    @pytest.fixture
    def lose(self, backend, monkeypatch):
        def lose():
            store_id.note_replaced(backend, store_id.identify(backend).id, 7)
            monkeypatch.setattr(conf, "is_test_run", lambda: False)
            monkeypatch.setattr(comparison, "database_in_use", lambda: None)
            monkeypatch.setattr(guard.StoreMonitor, "check_soon", lambda _: None)
            guard.guarded(backend)

        return lose

    def test_running_flusher_goes_on_after_a_loss_and_keeps_what_is_ahead(self, backend, rows, lose):
        with flushing():
            lose()
            rows[0].score.set(2)
            rows[1].score.increment()
            Article.objects.using(ON_SERVER).create().score.set(40)
            soon(10, 21, 30, 40)
            wait_until(lambda: "in 1 of its rows" in str(reported_trouble(backend)), "the report", PATIENCE)

    def test_restoring_the_columns_during_a_loss_succeeds_and_names_the_next_step(self, backend, rows, lose):
        once()
        rows[0].score.set(2)
        lose()
        done = once("--missing=restore")
        assert (done.code, rows[0].score.get()) == (0, 10)
        assert "dref accept" in done.err

    def test_assigned_value_of_a_new_row_is_kept_if_it_is_lost_before_a_flusher_came(self, request, backend, lose):
        row = Article.objects.using(ON_SERVER).create(score=5)
        forget(request, backend, row.score.name)
        lose()
        assert ("in 1 of its rows" in once().err, columns()) == (True, [5])
        comparison.accept(backend)
        assert ("1 refs restored" in once("--missing=restore").out, row.score.get()) == (True, 5)

    def test_column_that_is_ahead_is_kept_during_a_loss_and_after_it(self, backend, rows, lose):
        once()
        rows[0].score.set(2)
        rows[1].score.increment()
        lose()
        assert ("in 1 of its rows" in once().err, columns()) == (True, [10, 21, 30])
        comparison.accept(backend)
        assert ("in 1 of its rows" in once().err, columns()) == (True, [10, 21, 30])
        assert (once("--missing=reset").err, columns()) == ("", [2, 21, 30])


def test_flusher_that_has_lost_its_lock_does_not_claim_that_another_has_it(backend, rows, monkeypatch, caplog):
    def lose_once(self):
        monkeypatch.undo()
        raise LockLost("the lease has expired")

    monkeypatch.setattr(LockHandle, "check", lose_once)
    with flushing():
        soon(10, 20, 30)
        wait_until(lambda: "lost the lock" in caplog.text, "the warning", PATIENCE)
    assert "tries to take it again" in caplog.text


def reasons():
    return str(health.check(timeout=PATIENCE).reasons)


def test_column_of_a_counter_that_counts_down_is_kept_although_sales_go_on(rows):
    seats = rows[0].score
    seats.set(5)
    once()
    put_column(rows[0], 2, seats.version() + 1)  # the store has lost three sales
    for _ in range(2):
        assert "in 1 of its rows" in once().err
    seats.decrement()
    seats.decrement()
    assert ("in 1 of its rows" in once().err, columns()) == (True, [2, 20, 30])
    seats.decrement()
    assert once().err == ""
    seats.increment(7)
    assert (once().err, columns()) == ("", [9, 20, 30])


class TestAhead:
    @pytest.fixture(params=["restored row", "older snapshot", "evicted"])
    def ahead(self, request, backend, rows):
        """The store has lost the last value of the first row, whose column has 10."""
        once()
        row, version = rows[0], rows[0].score.version()
        if request.param == "restored row":
            Article.objects.using(ON_SERVER).filter(pk=row.pk).delete()
            Article.objects.using(ON_SERVER).create(pk=row.pk)
            put_column(row, 10, version)
        elif request.param == "older snapshot":
            row.score.set(4)
            put_column(row, 10, row.score.version() + 1)
        else:
            forget(request, backend, row.score.name)
        return row

    def test_column_is_kept_and_reported_although_visitors_count_on(self, ahead):
        for _ in range(2):
            assert ("in 1 of its rows" in once().err, columns()) == (True, [10, 20, 30])
            assert "ahead of the store" in reasons()
            ahead.score.increment()
        assert "1 refs restored" in once("--missing=restore").out
        assert (ahead.score.get(), "ahead" in reasons()) == (10, False)
        ahead.score.decrement()
        assert (once().err, columns()) == ("", [9, 20, 30])

    def test_restore_logs_the_value_that_it_replaces(self, ahead, caplog):
        once()
        ahead.score.set(9)  # as after a sale
        once("--missing=restore")
        assert f"row {ahead.pk} had 9, now 10" in caplog.text

    def test_running_flusher_keeps_it_until_the_ref_has_reached_it(self, ahead, rows):
        with flushing():
            ahead.score.increment()
            rows[1].score.increment()
            soon(10, 21, 30)
            ahead.score.set(12)
            soon(12, 21, 30)
            ahead.score.set(3)
            soon(3, 21, 30)

    @pytest.mark.parametrize("backend", ["cluster", "postgres", "raft"], indirect=True)
    def test_restored_row_is_kept_if_a_visitor_comes_before_the_flusher(self, backend, rows):
        once()
        row, version = rows[0], rows[0].score.version()
        Article.objects.using(ON_SERVER).filter(pk=row.pk).delete()
        with flushing():
            Article.objects.using(ON_SERVER).create(pk=row.pk)
            put_column(row, 10, version)
            row.score.increment()
            wait_until(lambda: "ahead of the store" in reasons(), "the report", PATIENCE)
        assert columns() == [10, 20, 30]

    def test_lower_values_and_reused_keys_are_no_alarm(self, rows):
        once()
        rows[0].score.decrement()
        rows[1].score.delete()
        Article.objects.using(ON_SERVER).filter(pk=rows[2].pk).delete()
        again = Article.objects.using(ON_SERVER).create(pk=rows[2].pk, score=5)
        assert (once().err, columns()) == ("", [9, 1, 5])
        again.score.set(2)
        assert (once().err, columns()) == ("", [9, 1, 2])

    def test_ref_that_expired_long_ago_is_no_alarm(self, request, backend, rows):
        rows[0].score.set(10, ttl=FOR_EVER)
        once()
        forget(request, backend, rows[0].score.name)
        assert (once().err, columns()) == ("", [1, 20, 30])

    def test_lost_value_is_not_taken_for_an_earlier_one_that_had_a_time_to_live(self, request, backend, rows):
        rows[0].score.set(5, ttl=FOR_EVER)
        once()
        rows[0].score.set(10)
        once()
        forget(request, backend, rows[0].score.name)
        assert ("in 1 of its rows" in once().err, columns()) == (True, [10, 20, 30])
        rows[0].score.increment()
        assert ("in 1 of its rows" in once().err, columns()) == (True, [10, 20, 30])

    def test_marker_is_renewed_before_it_expires(self, backend, ahead):
        once()
        reads = [read(ahead.score.name) for read in (markers.read, markers.read_reverted)]
        for read, reply in zip(reads, backend.execute(reads), strict=True):
            if reply.data is not None:
                backend.execute([Write(read.name, reply.data, ttl=markers.LIFE // 4)])
        once()
        assert any(map(markers.is_fresh, backend.execute(reads)))
