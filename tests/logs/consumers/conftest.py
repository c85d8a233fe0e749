import threading
from contextlib import contextmanager

import pytest

from dref_django import Log
from dref_django.logs.consumers import declared, worker
from dref_django.logs.consumers.states import states
from dref_django.logs.consumers.worker import ConsumerWorkers
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until


@pytest.fixture(autouse=True)
def _own_consumers(monkeypatch):
    """Consumers that a test declares are gone after it, and keep their leases on a busy machine."""
    monkeypatch.setattr(declared, "DECLARED", [])
    monkeypatch.setattr(declared, "TTL", FOR_EVER)
    monkeypatch.setattr(worker, "POLL", 0.05)


@pytest.fixture
def orders():
    return Log("orders", type=int, keep=10_000)


class Handler:
    """Notes the values that it has handled, and fails at those in `bad`."""

    def __init__(self, bad=()):
        self.bad, self.tried, self.handled = set(bad), [], []

    def __call__(self, event):
        self.tried.append(event.value)
        if event.value in self.bad:
            raise RuntimeError(f"cannot bill {event.value}")
        self.handled.append(event.value)


def billing(log, bad=(), name="billing", **options):
    return log.consumer(name, **options)(Handler(bad))


def deploy():
    """The next release declares its consumers anew."""
    declared.DECLARED.clear()


def state(log, name="billing"):
    return next(each for each in states(log) if each.name == name)


def until(condition):
    wait_until(condition, "the consumer", PATIENCE)


def reported(caplog, event):
    return [each.getMessage() for each in caplog.records if getattr(each, "dref_event", "") == f"consumer_{event}"]


@contextmanager
def host(consumers=None, **options):
    """What `manage.py dref consume` runs, on a thread."""
    workers = ConsumerWorkers(consumers or declared.consumers(), **{"stop_within": PATIENCE, **options})
    thread = threading.Thread(target=workers.run, daemon=True)
    thread.start()
    try:
        yield workers
    finally:
        workers.stop()
        thread.join(PATIENCE)
        until(lambda: not workers.busy)
