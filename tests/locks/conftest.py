"""Locks on every backend, each test with an empty namespace of its own."""

import concurrent.futures
import secrets
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, cast

import pytest
from pytest_django.fixtures import Settings

from dref_django import backends
from dref_django.backends import Backend
from dref_django.core.clock import SYSTEM
from dref_django.streams.hub import get_hub
from tests.locks.renewing import renew_often
from tests.locks.scripted import ScriptedLockBackend
from tests.support.kinds import KINDS, options_of
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.shared_clock import SharedClock

type InThread = Callable[..., concurrent.futures.Future[Any]]


def backend_setting(kind: str, request: pytest.FixtureRequest) -> dict[str, Any]:
    if kind == "scripted":
        return {"BACKEND": "tests.locks.scripted.ScriptedLockBackend"}
    return {
        "BACKEND": kind,
        "KEY_PREFIX": f"locks-{secrets.token_hex(6)}",
        "OPTIONS": options_of(kind, request),
        "TIMEOUT": PATIENCE / 2,
        "LOCK_TIMEOUT": PATIENCE,
    }


@pytest.fixture(params=KINDS)
def kind(request: pytest.FixtureRequest) -> str:
    return cast("str", request.param)


@pytest.fixture
def backend(kind: str, request: pytest.FixtureRequest, settings: Settings) -> Iterator[Backend]:
    """The backend behind `lock(...)` in this test."""
    settings.DREF_BACKEND = backend_setting(kind, request)
    yield backends.get_backend()
    backends.reset()


@pytest.fixture
def redis_backend(request: pytest.FixtureRequest, settings: Settings) -> Iterator[Backend]:
    settings.DREF_BACKEND = backend_setting("redis", request)
    yield backends.get_backend()
    backends.reset()


@pytest.fixture
def scripted(settings: Settings) -> Iterator[ScriptedLockBackend]:
    settings.DREF_BACKEND = "tests.locks.scripted.ScriptedLockBackend"
    yield cast("ScriptedLockBackend", backends.get_backend())
    backends.reset()


@pytest.fixture
def in_thread() -> Iterator[InThread]:
    """Runs a function in a thread of its own; the test ends after all of them have."""
    with concurrent.futures.ThreadPoolExecutor(64) as pool:
        yield pool.submit


def backends_of(request: pytest.FixtureRequest) -> set[Backend]:
    names = ("backend", "redis_backend", "scripted", "any_backend", "served_backend")
    found = {request.getfixturevalue(name) for name in names if name in request.fixturenames}
    if "peer" in request.fixturenames:
        found.add(backends.get_backend(request.getfixturevalue("peer")))
    return found


@pytest.fixture
def clock(request: pytest.FixtureRequest, tmp_path: Path) -> SharedClock:
    """On the test's backends no lease, reservation or place in a queue runs out until this clock is moved."""
    clock = SharedClock(tmp_path / "clock")
    for backend in backends_of(request):
        backend.clock = clock
    return clock


@pytest.fixture
def no_rechecks(clock: SharedClock, monkeypatch: pytest.MonkeyPatch) -> None:
    """A waiter that nobody wakes sleeps until its timeout, and fails."""
    monkeypatch.setattr(
        "dref_django.locks.leases.lease.until_recheck", lambda _, deadline: min(deadline - SYSTEM.monotonic(), FOR_EVER)
    )


@pytest.fixture
def only_wake_ups(no_rechecks: None, request: pytest.FixtureRequest) -> None:
    """`no_rechecks`, and the listeners are up: their start would wake all waiters."""
    for backend in backends_of(request):
        assert get_hub(backend).expect_wake("nobody/1").wait(PATIENCE)


@pytest.fixture
def frequent_renewals(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests whose leases all have `ttl=FOR_EVER`."""
    renew_often(monkeypatch)


@pytest.fixture(autouse=True)
def _no_early_renewals() -> Iterator[None]:
    """On a busy machine, an early renewal would add a request. It could also hide that a notification is missing."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dref_django.locks.leases.renewal.EARLY_RENEWAL", FOR_EVER)
        yield
