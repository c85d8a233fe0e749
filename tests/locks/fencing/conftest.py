from contextlib import closing
from types import SimpleNamespace

import pytest
from django.db import connections

from tests.support.on_mysql import is_on_mysql

from .models import TABLES
from .races import Session
from .writes import empty

SERVER = "default" if is_on_mysql() else "pg"
"""The alias of a database that has row locks."""
ALIASES = ["default"] if is_on_mysql() else ["default", "pg"]


@pytest.fixture(scope="module", autouse=True)
def _tables(django_db_setup, django_db_blocker):
    with django_db_blocker.unblock():
        for alias in ALIASES:
            with connections[alias].schema_editor() as editor:
                for model in TABLES:
                    editor.create_model(model)
    yield
    with django_db_blocker.unblock():
        for alias in ALIASES:
            with connections[alias].schema_editor() as editor:
                for model in reversed(TABLES):
                    editor.delete_model(model)


@pytest.fixture(params=ALIASES)
def alias(request):
    return request.param


@pytest.fixture(params=["read committed", "repeatable read"])
def isolation(request):
    return request.param


@pytest.fixture
def sessions(isolation):
    """Two connections that commit. Only the first has the isolation level under test."""
    with closing(Session(SERVER, isolation)) as former, closing(Session(SERVER, "read committed")) as newer:
        yield SimpleNamespace(alias=SERVER, former=former, newer=newer)
        newer.run(empty, SERVER, reversed(TABLES))
