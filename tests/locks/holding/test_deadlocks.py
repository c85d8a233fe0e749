"""Callers that hold one lock and wait for each other's: one gives up long before its timeout, the others go on."""

import threading

import pytest
from django.db import connections, transaction

from dref_django import LockTimeout, ReadWriteLock, lock
from dref_django.core.commands import Inspect
from tests.locks.observing import has_no_leases
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

pytestmark = [pytest.mark.usefixtures("backend", "frequent_checks"), pytest.mark.django_db(databases=["pg"])]


@pytest.fixture
def frequent_checks(monkeypatch):
    monkeypatch.setattr("dref_django.locks.holding.deadlocks.CHECK_EVERY", 0.02)


def one_after_the_other(first, second, barrier):
    try:
        with transaction.atomic("pg"):
            with first:
                barrier.wait(PATIENCE)
            with second:
                return "done"
    finally:
        connections.close_all()


def nested(first, second, barrier):
    with first:
        barrier.wait(PATIENCE)
        with second:
            return "done"


def outcomes(in_thread, way, pairs):
    barrier = threading.Barrier(len(pairs))
    jobs = [in_thread(way, *pair, barrier) for pair in pairs]
    return [job.exception(PATIENCE) or job.result() for job in jobs]


@pytest.mark.parametrize("way", [one_after_the_other, nested])
@pytest.mark.parametrize("names", ["xy", "xyz"])
def test_who_would_time_out_first_gives_up(in_thread, way, names):
    timeouts = [2 * PATIENCE, None, FOR_EVER]
    pairs = [(lock(name), lock(names[at - 1], timeout=timeouts[at])) for at, name in enumerate(names)]
    victim, *others = outcomes(in_thread, way, pairs)
    assert isinstance(victim, LockTimeout)
    assert all(word in str(victim) for word in ("Deadlock", *(f"'lock:{name}'" for name in names)))
    assert set(others) == {"done"}
    wait_until(has_no_leases, "locks and notes to be gone", PATIENCE)


@pytest.mark.parametrize("kind", ["memory"])
def test_between_a_reader_and_a_writer(in_thread):
    prices, stock = ReadWriteLock("prices"), ReadWriteLock("stock")
    pairs = [(prices.read(), stock.read(timeout=2 * PATIENCE)), (stock.write(), prices.write(timeout=FOR_EVER))]
    victim, other = outcomes(in_thread, one_after_the_other, pairs)
    assert "Deadlock" in str(victim)
    assert other == "done"


@pytest.mark.parametrize("kind", ["scripted"])
def test_chain_of_waiters_is_no_deadlock(backend, in_thread):
    barrier = threading.Barrier(2)
    with lock("z"):
        jobs = [in_thread(nested, lock(a), lock(b, timeout=PATIENCE), barrier) for a, b in ("xy", "yz")]
        wait_until(lambda: backend.sent(Inspect) > 50, "many checks", PATIENCE)
    assert [job.result(PATIENCE) for job in jobs] == ["done", "done"]
