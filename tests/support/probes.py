"""Gives time to the probes that the product limits to a second or two. A conftest.py imports the fixture."""

import pytest

from dref_django.backends.raft.cluster import diagnosis
from dref_django.monitoring import health
from tests.support.patience import PATIENCE


@pytest.fixture(autouse=True)
def patient_probes(monkeypatch):
    monkeypatch.setattr(diagnosis, "TIMEOUT", PATIENCE)
    monkeypatch.setattr(diagnosis, "GAUGES_TIMEOUT", PATIENCE)
    monkeypatch.setattr(health.HealthView, "timeout", PATIENCE)
    monkeypatch.setattr(health.ping, "__defaults__", (PATIENCE,))
    for check in (health.check, health.check_all):
        monkeypatch.setitem(check.__kwdefaults__, "timeout", PATIENCE)
