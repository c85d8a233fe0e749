"""Outages of the scripted backend, with retries that need not wait."""

import pytest

from dref_django import backends
from dref_django.core.commands import Release, ScanLeases
from tests.locks.scripted import ScriptedLockBackend
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


class TwoShards(ScriptedLockBackend):
    """Names that contain "far" are on a shard of their own."""

    def shard(self, name):
        return "far" in name


@pytest.fixture
def backend(settings, monkeypatch):
    monkeypatch.setattr("dref_django.locks.leases.backlog.FIRST_PAUSE", 0.002)
    monkeypatch.setattr("dref_django.locks.leases.backlog.LONGEST_PAUSE", 0.01)
    monkeypatch.setattr("dref_django.locks.leases.backlog.TURN", 0.01)
    setting = {"BACKEND": "tests.locks.outages.TwoShards", "TIMEOUT": 0.01}
    settings.DREF_BACKEND = setting
    settings.DREF_BACKENDS = {"other": setting}
    yield backends.get_backend()
    backends.reset()


def having(*kinds, name=""):
    return lambda commands: any(isinstance(each, kinds) and name in getattr(each, "name", "") for each in commands)


def refuse(backend, *kinds, name=""):
    backend.lose_requests = having(*kinds, name=name)


def go_down_after(backend, kind):
    def go_down(commands):
        if having(kind)(commands):
            refuse(backend, object)

    backend.after_send = go_down


def come_back(backend):
    backend.after_send = backend.lose_requests = backend.lose_replies = having()


def leases(backend):
    return [lease.name for lease in backend.execute([ScanLeases("")])[0].page]


def until_retried(backend, kind=Release):
    """Returns when the retries have gone on for several times the backend's TIMEOUT."""
    before = len(backend.calls)
    wait_until(lambda: sum(map(having(kind), backend.calls[before:])) > 10, "the retries", PATIENCE)


def assert_freed_after_a_long_outage(backend):
    until_retried(backend)
    come_back(backend)
    wait_until(lambda: not leases(backend), "the release", PATIENCE)
