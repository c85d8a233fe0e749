"""Stores and files for the tests of backups."""

from contextlib import ExitStack

import pytest

from dref_django.backends import contents
from dref_django.backups import entries
from dref_django.refs import bulk

# It marks this process as a test run, even if the package is not installed. Otherwise `restore` queries the databases.
from dref_django.testing import pytest_plugin  # noqa: F401
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER


@pytest.fixture(autouse=True)
def _small_pages(monkeypatch):
    monkeypatch.setattr(contents, "PAGE", 5)
    monkeypatch.setattr(bulk, "BATCH", 3)


@pytest.fixture
def file(tmp_path):
    (tmp_path / "backups").mkdir()
    return tmp_path / "backups" / "refs.dref"


@pytest.fixture
def new_store(request):
    """Makes a new, empty store the default one."""
    with ExitStack() as stack:

        def install(kind="memory", clock=None, **params):
            backend = make(kind, request, heartbeat=FOR_EVER, **params)
            backend.clock = clock or backend.clock
            return stack.enter_context(installed(backend))

        yield install


def stored(backend):
    return {row.name: row.data for row in entries.portable_rows(backend, values=True)}
