import pytest

from dref_django import Flag
from dref_django.core.concurrency import request_thread
from dref_django.refs import base
from dref_django.testing import isolate
from tests.support.patience import PATIENCE


@pytest.fixture
def checkout():
    with isolate({"BACKEND": "memory", "TIMEOUT": PATIENCE}):
        yield Flag("checkout")


@pytest.fixture(autouse=True)
def _patient_event_loop(monkeypatch):
    monkeypatch.setattr(request_thread, "TIMEOUT", PATIENCE)
    monkeypatch.setattr(base, "LONGEST_BLOCK", PATIENCE)
