"""`dref copy`: all refs go to another backend, and changes on both sides are kept."""

from collections.abc import Iterator
from typing import Any

import pytest

from dref_django import Counter, DRef, Flag, backends
from dref_django.backends import Backend
from dref_django.core.commands import Read
from dref_django.management.dref.copy import Copier
from tests.management.conftest import dref
from tests.support.kinds import installed, make


@pytest.fixture
def source(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with installed(make("redis", request, alias="source"), "source") as backend:
        yield backend


@pytest.fixture
def target(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with installed(make("postgres", request, alias="target"), "target") as backend:
        yield backend


def test_values_history_and_time_to_live_are_copied(source: Backend, target: Backend) -> None:
    Flag("maintenance", using="source", history=5).set(True)
    mood = DRef("mood", default=dict, type=dict, using="source")
    mood.set({"happy": 1}, ttl=60)
    assert Copier(source, target).refresh() == 3
    flag = Flag("maintenance", using="target", history=5)
    assert flag.get()
    assert [record.new for record in flag.history()] == [True]
    assert DRef("mood", default=dict, type=dict, using="target").get() == {"happy": 1}


def test_counters_of_both_sides_add_up(source: Backend, target: Backend) -> None:
    old, new = Counter("visits", using="source"), Counter("visits", using="target")
    old.set(100)
    copy = Copier(source, target)
    copy.refresh()
    old.increment(5)
    new.increment(7)
    assert copy.refresh() == 1
    assert new.get() == 112
    assert copy.refresh() == 0


def test_deleted_refs_are_deleted(source: Backend, target: Backend) -> None:
    old = Counter("visits", using="source")
    old.set(1)
    copy = Copier(source, target)
    copy.refresh()
    old.delete()
    assert copy.refresh() == 1
    assert Counter("visits", default=-1, using="target").get() == -1


def test_command_refuses_a_target_with_refs(settings: Any, request: pytest.FixtureRequest) -> None:
    options = {"URL": request.getfixturevalue("redis_server").url}
    prefix = make("redis", request).params.key_prefix
    both = {name: {"BACKEND": "redis", "KEY_PREFIX": f"{prefix}-{name}", "OPTIONS": options} for name in ("a", "b")}
    settings.DREF_BACKEND, settings.DREF_BACKENDS = "memory", both
    Counter("visits", using="a").set(3)
    arguments = ("copy", "--from", "a", "--to", "b", "--once")
    assert dref(*arguments).out.strip() == "1 copied, 1 in all"
    assert Counter("visits", using="b").get() == 3
    refused = dref(*arguments)
    assert refused.code == 2
    assert "--overwrite" in refused.err
    assert dref(*arguments, "--overwrite").code == 0
    backends.reset()


def test_counter_follows_a_changed_time_to_live(source: Backend, target: Backend) -> None:
    old, copy = Counter("visits", using="source"), Copier(source, target)
    old.set(1, ttl=60)
    copy.refresh()
    old.expire(3600)
    copy.refresh()
    assert (target.execute([Read("visits")])[0].left or 0) > 60_000_000
    old.expire(None)
    copy.refresh()
    assert target.execute([Read("visits")])[0].left is None
