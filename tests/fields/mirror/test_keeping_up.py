"""Columns keep up when workers are recycled, a lock is lost or another database hangs, and the status is true."""

import threading
from contextlib import contextmanager

import pytest

from dref_django.fields.mirror import flusher, reachability, report
from dref_django.fields.mirror.comparison import Comparison
from dref_django.fields.mirror.flusher import Flusher
from dref_django.fields.mirror.standby import StandbyFlusher
from dref_django.fields.mirror.writer import ColumnWriter
from dref_django.locks.lock import Lock
from tests.fields.mirror.databases import ON_SERVER
from tests.fields.mirror.flushers import backend, columns, flushing, in_thread, rows, soon  # noqa: F401
from tests.fields.mirror.status_command import of_score, status
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.scripted import ScriptedBackend

# ruff: noqa: F811 -- the fixtures are imported

pytestmark = pytest.mark.django_db(databases=["default", "pg"], transaction=True)


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr("dref_django.fields.mirror.columns.PAGE", 1)
    monkeypatch.setattr(report, "SOONEST", 0)
    monkeypatch.setattr(flusher, "_is_left_to_project", False)


@contextmanager
def running(own):
    with in_thread(own.run):
        try:
            yield
        finally:
            own.stop()


def run_briefly(own, pages):
    """Runs a flusher in a worker that is recycled after it has compared this many pages."""
    update, seen = ColumnWriter.update, []

    def counted(*arguments):
        seen.append(arguments)
        if len(seen) == pages:
            own.stop()
        return update(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ColumnWriter, "update", counted)
        with in_thread(own.run):
            pass


def test_new_worker_begins_with_the_newest_rows(rows):
    run_briefly(StandbyFlusher("default", databases=[ON_SERVER], ttl=FOR_EVER), pages=1)
    assert columns() == [1, 1, 30]


def test_each_flusher_continues_where_the_last_one_stopped(rows):
    for expected in ([10, 1, 1], [10, 20, 1], [10, 20, 30], [11, 20, 30]):
        run_briefly(Flusher("default", lag=0, databases=[ON_SERVER], ttl=FOR_EVER), pages=2)  # one page of each field
        assert columns() == expected
        rows[0].score.set(11)


def test_status_shows_a_flusher_that_is_catching_up(rows, monkeypatch):
    update, has_begun, may_continue = ColumnWriter.update, threading.Event(), threading.Event()

    def slow(*arguments):
        has_begun.set()
        may_continue.wait(PATIENCE)
        return update(*arguments)

    monkeypatch.setattr(ColumnWriter, "update", slow)
    with running(Flusher("default", lag=0.1, databases=[ON_SERVER], ttl=FOR_EVER)):
        assert has_begun.wait(PATIENCE)
        assert of_score()["lag"] > 0
        assert "shop.Article.score is behind" in status().err
        may_continue.set()
        wait_until(lambda: status().err == "", "the flusher to catch up", PATIENCE)
        assert columns() == [10, 20, 30]
        monkeypatch.setattr(report, "SILENT", 0)
        wait_until(lambda: "is behind" in status().err, "a silent flusher to count as behind", PATIENCE)


def test_failure_of_a_flusher_that_has_ended_is_reported_only_for_a_while(backend, monkeypatch):
    report.Reporter().publish(backend, flusher.mirrored_tables("default", [ON_SERVER]), "lock", "the disk is full")
    assert "the disk is full" in str(flusher.reported_trouble(backend))
    monkeypatch.setattr(report, "CURRENT", 0)
    assert flusher.reported_trouble(backend) == ()


def test_flusher_that_waits_for_the_lock_writes_and_reports_nothing(rows, monkeypatch, caplog):
    monkeypatch.setattr(flusher, "RETRY", 0.01)
    own = Flusher("default", databases=[ON_SERVER])
    with Lock(own.lock_name, ttl=FOR_EVER), running(own):
        for _ in range(2):
            own.has_tried = False
            wait_until(lambda: own.has_tried, "an attempt", PATIENCE)
    assert (columns(), "failed" in caplog.text) == ([1, 1, 1], False)


def test_changes_are_written_without_comparing_all_rows(rows, monkeypatch):
    monkeypatch.setattr(flusher, "RETRY", PATIENCE)  # the feed is up first, so no second comparison follows
    with flushing():
        monkeypatch.setattr(Comparison, "next_page", None)
        for score in (11, 12):
            rows[0].score.set(score)
            soon(score, 20, 30)


@pytest.mark.parametrize("backend", [lambda: ScriptedBackend(heartbeat=0.05)], indirect=True)
def test_running_flusher_takes_up_a_database_that_has_come_back(rows, monkeypatch):
    monkeypatch.setattr(flusher, "REST", 0)
    own = Flusher("default", lag=0.1, databases=[ON_SERVER], ttl=FOR_EVER)
    reachable = []
    monkeypatch.setattr(own, "reachable_sources", reachable.copy)
    with running(own):
        wait_until(lambda: own.leads, "the flusher to lead", PATIENCE)
        reachable += own.sources()
        soon(10, 20, 30)


def test_stop_mirrors_also_ends_a_flusher_that_has_started_automatically(rows):
    own = StandbyFlusher("default", lag=0.1, databases=[ON_SERVER], ttl=FOR_EVER)
    with running(own):
        wait_until(lambda: own.leads, "the flusher to lead", PATIENCE)
        flusher.stop_mirrors()
        wait_until(lambda: not own.leads, "the flusher to stop", PATIENCE)


def test_idle_flusher_stops_when_its_lock_is_lost(rows, monkeypatch, caplog):
    acquire, handles = Lock.acquire, []

    def remembered(*arguments, **options):
        handles.append(acquire(*arguments, **options))
        return handles[-1]

    monkeypatch.setattr(Lock, "acquire", remembered)
    monkeypatch.setattr(flusher, "RETRY", PATIENCE)  # the feed is up first, so no second comparison follows
    with flushing():
        monkeypatch.setattr(flusher, "RETRY", 0.1)
        handles[0].mark_lost("broken")
        wait_until(lambda: "lost the lock" in caplog.text, "the flusher to step down", PATIENCE)


def test_database_that_hangs_is_skipped_until_it_answers(rows, monkeypatch, caplog):
    databases_of, answers = flusher.databases_of, threading.Event()

    def hanging(field, chosen):
        if "pg" in chosen:
            answers.wait(PATIENCE)
        return databases_of(field, chosen)

    def reachable():
        return {source.databases[0] for source in own.reachable_sources()}

    monkeypatch.setattr(flusher, "databases_of", hanging)
    monkeypatch.setattr(reachability, "TIMEOUT", 0)
    own = Flusher("default")
    assert reachable() == reachable() == {"default"}
    assert caplog.text.count("'pg', if it has any, are not updated: it does not answer") == 1
    answers.set()
    wait_until(lambda: reachable() == {"default", "pg"}, "the answer", PATIENCE)
    assert "'pg'" not in str(own.skipped)
    wait_until(lambda: "dref-database-probe" not in str(threading.enumerate()), "the last probe", PATIENCE)
