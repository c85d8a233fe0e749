"""Backends on which no heartbeat makes up for a notification that was never sent."""

from collections.abc import Iterator

import pytest

from dref_django.backends import Backend
from tests.support.kinds import KINDS, installed, make
from tests.support.patience import FOR_EVER


@pytest.fixture(params=KINDS)
def any_backend(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with installed(make(request.param, request, heartbeat=FOR_EVER)) as backend:
        yield backend
