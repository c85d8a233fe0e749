"""A fixture that enables metrics on a registry of the test's own."""

from collections.abc import Iterator

import pytest
from prometheus_client import CollectorRegistry

from dref_django.monitoring import metrics

Registry = CollectorRegistry


@pytest.fixture
def registry() -> Iterator[Registry]:
    own = CollectorRegistry()
    metrics.enable(own)
    yield own
    metrics.disable()
