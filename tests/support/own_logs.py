"""For tests that find logs by their names. A log of an earlier test stays declared until it is garbage-collected."""

import pytest

from dref_django.backends.named import Registry
from dref_django.logs import log
from dref_django.logs.consumers import declared
from dref_django.testing import isolate


@pytest.fixture(autouse=True)
def own_logs(monkeypatch):
    monkeypatch.setattr(log, "_declared", Registry())
    monkeypatch.setattr(declared, "DECLARED", [])


@pytest.fixture
def empty_store():
    with isolate():
        yield
