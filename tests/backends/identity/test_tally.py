"""A process increments the tally for its changes, because only that lets others notice their loss."""

import pytest

from dref_django import Counter
from dref_django.backends import Params
from dref_django.backends.identity import damage, guard
from dref_django.backends.memory import MemoryBackend
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER, PATIENCE


@pytest.fixture
def backend(monkeypatch):
    """It has been checked once, and no routine check is due."""
    monkeypatch.setattr(guard, "database_in_use", lambda: None)
    monkeypatch.setattr(guard, "CHECK_TIMEOUT", PATIENCE)
    with installed(MemoryBackend(Params(heartbeat=FOR_EVER))) as backend:
        backend.guard = guard.StoreMonitor(backend)
        backend.guard.is_active = lambda: True
        backend.guard.loss(PATIENCE)
        yield backend


def test_first_value_counts_at_once_and_later_changes_at_the_exit(backend):
    Counter("n").increment()
    guard._finish_checks()
    Counter("n").increment()
    assert damage.tally(backend).number == 1
    backend.guard._check_at_exit()
    assert damage.tally(backend).number == 2


def test_restored_values_do_not_count(backend):
    backend.guard.is_restoring = True
    Counter("n").set(1)
    backend.guard.loss(PATIENCE)
    assert damage.tally(backend).number == 0
