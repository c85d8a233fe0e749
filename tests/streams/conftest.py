"""Backends whose notifications a test controls, or on which no heartbeat makes up for one that was never sent."""

from collections.abc import Iterator

import pytest

from dref_django.backends import Backend
from tests.support.kinds import KINDS, installed, make
from tests.support.patience import FOR_EVER
from tests.support.scripted import ScriptedBackend


@pytest.fixture(params=KINDS)
def any_backend(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with installed(make(request.param, request, heartbeat=FOR_EVER)) as backend:
        yield backend


@pytest.fixture
def line() -> Iterator[ScriptedBackend]:
    with installed(ScriptedBackend()) as backend:
        assert isinstance(backend, ScriptedBackend)
        yield backend


@pytest.fixture
def unordered() -> Iterator[ScriptedBackend]:
    with installed(ScriptedBackend(ordered=False)) as backend:
        assert isinstance(backend, ScriptedBackend)
        yield backend


@pytest.fixture
def beating() -> Iterator[ScriptedBackend]:
    """Compares versions twenty times a second."""
    with installed(ScriptedBackend(heartbeat=0.05)) as backend:
        assert isinstance(backend, ScriptedBackend)
        yield backend
