"""The check after a pause leaves the one open connection to the calls that have ended the pause."""

import threading

import pytest

from dref_django.backends.base import Params
from dref_django.backends.housekeeping import this_thread
from dref_django.backends.identity import guard
from dref_django.backends.memory import MemoryBackend
from dref_django.core.commands import Read
from tests.support.patience import FOR_EVER, PATIENCE


class Monitor(guard.StoreMonitor):
    """Records when a check runs. What a check finds is tested with real servers, in the other files."""

    def __init__(self):
        super().__init__(MemoryBackend(Params(heartbeat=8 * FOR_EVER)))
        self._backend.guard = self
        self.checked = threading.Event()

    def is_active(self):
        return True

    def _check(self):
        assert this_thread.is_housekeeping
        self.checked.set()

    def use(self, seconds_after_due):
        self.note_use([], [], self.due + seconds_after_due)


@pytest.fixture
def monitor(monkeypatch):
    monkeypatch.setattr(guard, "DELAY", FOR_EVER)
    monkeypatch.setattr(guard, "CHECK_TIMEOUT", PATIENCE)
    monitor = Monitor()
    monitor.loss(PATIENCE)
    monitor.checked.clear()
    yield monitor
    guard._on_discard(monitor._backend)


@pytest.mark.parametrize(
    "need",
    [
        pytest.param(lambda monitor: monitor.loss(PATIENCE), id="health check"),
        pytest.param(lambda monitor: monitor.check_soon(), id="reconnect"),
        pytest.param(lambda monitor: monitor._check_at_exit(), id="exit"),
        pytest.param(lambda monitor: guard._finish_checks(), id="fork"),
        pytest.param(lambda monitor: Monitor().loss(PATIENCE), id="another alias"),
    ],
)
def test_check_is_delayed_until_somebody_needs_it(monitor, need):
    monitor.use(2 * FOR_EVER)
    monitor._backend.execute([Read("next")])
    assert not monitor.checked.wait(0.05)
    need(monitor)
    assert monitor.checked.wait(PATIENCE)


def test_delayed_check_needs_no_further_call(monitor, monkeypatch):
    monkeypatch.setattr(guard, "DELAY", 0.01)
    monitor.use(60)
    assert monitor.checked.wait(PATIENCE)


def test_busy_process_checks_at_once(monitor):
    monitor.use(0.1)
    assert monitor.checked.wait(PATIENCE)


def test_first_use_checks_at_once(monitor):
    monitor._start_anew()
    monitor.use(2 * FOR_EVER)
    assert monitor.checked.wait(PATIENCE)
