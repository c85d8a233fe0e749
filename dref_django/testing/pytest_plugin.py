"""Fixtures for pytest, found through the entry point `dref_django`.

Loaded before the settings are known and whether or not a project's tests use refs: so it imports nothing of ours at
the top.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from . import ManualClock, isolate

pytest.register_assert_rewrite("dref_django.testing.conformance")
pytest_plugins = ["dref_django.rollouts.pytest_plugin"]


def _may_use_refs() -> bool:
    """Whether our app or backends are imported. The app is enough, since a test may import the first ref later."""
    return "dref_django.apps" in sys.modules or "dref_django.backends" in sys.modules


def pytest_collection_finish() -> None:
    """Patches Django's test cases to roll back refs if tests are isolated. Runs before any test class is set up."""
    if "django.test" in sys.modules and _may_use_refs():
        from .rollback import isolate_test_cases

        isolate_test_cases()


@pytest.fixture(autouse=True)
def _dref_rolled_back(request: pytest.FixtureRequest) -> Iterator[None]:
    """Undoes each test's changes to refs and locks when it ends, if test isolation is on."""
    if not _may_use_refs():
        yield
        return
    from .rollback import is_wanted, rolled_back

    if is_wanted() and "pytest_django" in sys.modules and request.node.get_closest_marker("django_db"):
        request.getfixturevalue("django_db_setup")  # else the first such test would start without the test database
    with rolled_back():
        yield


@pytest.fixture
def dref_isolated() -> Iterator[isolate]:
    """Gives the test an empty memory backend of its own for refs and locks."""
    from . import isolate

    with isolate() as isolation:
        yield isolation


@pytest.fixture
def dref_clock() -> Iterator[ManualClock]:
    """Isolates the test like `dref_isolated`, with a clock that stands still until `dref_clock.advance(seconds)`."""
    from . import ManualClock, isolate

    clock = ManualClock()
    with isolate(clock=clock):
        yield clock
