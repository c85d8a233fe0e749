"""`dref_locks_lost_total` counts each lost lock once, and nothing else. The counters that alerts use start at 0."""

import threading

import pytest

from dref_django import DRef, Election, LockLost, Partitions, Presence, ReadWriteLock, Semaphore, lock
from dref_django.core.commands import Break
from dref_django.locks.leases.renewal import renewer_of
from dref_django.monitoring import metrics
from tests.monitoring.registries import registry  # noqa: F401 (a fixture)
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import run_python, wait_until

KINDS = {
    "lock": lambda: lock("a"),
    "semaphore": lambda: Semaphore("a", 2),
    "rwlock": lambda: ReadWriteLock("a").read(),
    "election": lambda: Election("a").lead(),
    "ref": lambda: DRef("a", 0).edit(),
}


@pytest.fixture
def lost(registry):  # noqa: F811
    """Returns a function that returns the counts by kind of lock."""

    def counts():
        samples = [sample for family in registry.collect() for sample in family.samples]
        return {each.labels["kind"]: each.value for each in samples if each.name == "dref_locks_lost_total"}

    return counts


@pytest.mark.parametrize("kind", KINDS)
def test_a_loss_that_no_reply_reports_is_counted_once_from_zero(any_backend, lost, kind):
    assert lost()[kind] == 0
    try:
        with KINDS[kind]():
            renewer_of(any_backend).lose_all("the connection has ended")
    except LockLost:
        pass  # an edit ends without an error
    assert lost()[kind] == sum(lost().values()) == 1


def test_a_lock_that_outlasts_at_most_is_counted_before_its_release(any_backend, lost):
    held = lock("a", ttl=FOR_EVER).acquire()
    held.end_at(held.acquired)
    wait_until(lambda: lost()["lock"] == 1, "the count", PATIENCE)


@pytest.mark.parametrize("is_broken", [True, False])
def test_a_release_in_the_background_counts_only_a_lock_that_was_gone(any_backend, lost, is_broken):
    held = lock("a", ttl=FOR_EVER).acquire()
    if is_broken:
        any_backend.execute([Break(held.lease)])
    for _ in range(2):
        held.release_soon()
    for name in "bc":  # the second is released in a later round than "a"
        lock(name, ttl=FOR_EVER).acquire().release_soon()
        with lock(name, timeout=PATIENCE):
            pass
    assert sum(lost().values()) == is_broken


def test_presence_is_not_a_lock(any_backend, lost):
    renewer = renewer_of(any_backend)
    Presence("room").join("reader")
    wait_until(lambda: renewer.count() == 1, "the lease", PATIENCE)
    renewer.lose_all("the connection has ended")
    assert sum(lost().values()) == 0


def test_taking_part_in_partitions_is_not_a_lock(any_backend, lost):
    renewer = renewer_of(any_backend)
    with Partitions("shards", 1):
        wait_until(lambda: renewer.count() == 2, "the membership and the partition", PATIENCE)
        renewer.lose_all("the connection has ended")
    assert sum(lost().values()) == 1


def test_a_place_in_a_queue_is_not_a_lock(any_backend, lost):
    renewer = renewer_of(any_backend)
    exports = Semaphore("exports", 1, timeout=PATIENCE)

    def export():
        with exports:
            pass

    waiter = threading.Thread(target=export)
    with exports as held:
        waiter.start()
        wait_until(lambda: renewer.count() == 2, "the waiter to be first in the queue", PATIENCE)
        (place,) = [each for each in renewer.live_handles() if each is not held]
        place.mark_lost("the connection has ended")
    waiter.join()
    assert sum(lost().values()) == 0


def test_the_first_scrape_has_the_other_counters_of_alerts(registry):  # noqa: F811
    scraped = metrics.generate_latest(registry).decode()
    assert 'dref_live_dropped_total{alias="default",reason="unavailable"}' in scraped
    assert 'dref_operations_total{alias="default",command="write",outcome="outcome_unknown"} 0.0' in scraped


@pytest.mark.trial
def test_several_workers_start_at_zero_and_need_no_directory_at_start_up(tmp_path, monkeypatch):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path / "later"))
    scraped = run_python("""
import os, django
from django.conf import settings
settings.configure(INSTALLED_APPS=["dref_django"], DREF_METRICS=True, DREF_BACKEND="memory")
django.setup()
os.mkdir(os.environ["PROMETHEUS_MULTIPROC_DIR"])
from django.test import RequestFactory
from dref_django.monitoring.metrics import scrape
print(scrape(RequestFactory().get("/")).content.decode())
""")
    assert 'dref_locks_lost_total{alias="default",kind="lock"} 0.0' in scraped
    assert 'dref_live_dropped_total{alias="default",reason="unavailable"} 0.0' in scraped
