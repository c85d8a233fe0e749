"""When a batch that the server keeps refusing is sent for the last time."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from dref_django import Unavailable
from dref_django.backends import retry
from dref_django.backends.base import Params
from dref_django.backends.memory import MemoryBackend
from dref_django.core.commands import Acquire, Add, Read, Take, Window

STEP = 0.01


def time_left_at_the_last_attempt(command, timeout, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: now)
    now = 0.0
    monkeypatch.setattr(retry, "time", clock)
    monkeypatch.setattr(retry, "Backoff", lambda *_: SimpleNamespace(next=lambda: STEP))
    with closing(MemoryBackend(Params())) as backend:
        delivery = retry.redeliver(backend, [command], retry.NotSent("read-only"), timeout)
        attempt = next(delivery)
        while True:
            now += attempt.pause
            try:
                attempt = delivery.throw(retry.NotSent("read-only"))
            except Unavailable:
                return attempt.timeout


@pytest.mark.parametrize(("timeout", "margin"), [(1, 0.05), (5, 0.25), (40, 0.25)])
@pytest.mark.parametrize("change", [Add("n", 1), Take("n", 1, (Window(60_000_000, 5),))], ids=["increment", "limit"])
def test_change_leaves_time_for_the_reply(change, timeout, margin, monkeypatch):
    """A reply that came too late would make its outcome unknown."""
    assert margin < time_left_at_the_last_attempt(change, timeout, monkeypatch) < margin + 2 * STEP


@pytest.mark.parametrize("command", [Read("n"), Acquire("lock", "node/1", 1_000_000)], ids=["read", "lock"])
def test_other_commands_use_the_whole_time_limit(command, monkeypatch):
    assert time_left_at_the_last_attempt(command, 5, monkeypatch) < 2 * STEP
