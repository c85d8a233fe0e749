import weakref

import pytest

from dref_django.backends.named import Registry
from dref_django.limits import addresses
from dref_django.testing import ManualClock, isolate


@pytest.fixture(autouse=True)
def own_limits(monkeypatch):
    """A limit that stayed declared would make the health checks of later tests probe their backends."""
    monkeypatch.setattr("dref_django.limits.limit._declared", Registry())
    monkeypatch.setattr("dref_django.limits.view_names._numbers", {})
    monkeypatch.setattr("dref_django.limits.view_names._numbers_of_classes", weakref.WeakKeyDictionary())
    monkeypatch.setattr("dref_django.limits.view_names._origins", {})
    monkeypatch.setattr(addresses, "_in_a_row", 0)


@pytest.fixture
def clock():
    """Of an empty backend in memory."""
    clock = ManualClock()
    with isolate(clock=clock):
        yield clock


def passes(limit, times, key=None):
    return sum(bool(limit.take(key)) for _ in range(times))


def logged(caplog, event):
    return [record.getMessage() for record in caplog.records if getattr(record, "dref_event", "") == event]
