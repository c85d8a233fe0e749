"""The health check notices a read-only PostgreSQL, and gives up no connection that it cannot replace."""

import socket
import time

import psycopg
import pytest
from django.db import connections

from dref_django.backends.postgres import inspection
from dref_django.monitoring import health
from tests.backends.postgres.roles import role  # noqa: F401
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE

ALIAS = "read_only"
"""On the default alias, a log of an earlier test may still be declared. The check would then try an Append."""


@pytest.fixture
def alter(request, postgres_server, own_postgres_tables):
    """Installs a backend whose database is read-only. Returns a function that runs ALTER DATABASE on it."""
    name = connections.settings[own_postgres_tables]["NAME"]
    with psycopg.connect(postgres_server.url, autocommit=True) as admin:

        def alter(change):
            admin.execute(f"ALTER DATABASE {name} {change}")

        alter("SET default_transaction_read_only = on")
        with installed(make("postgres", request, alias=ALIAS, options={"DATABASE_ALIAS": own_postgres_tables}), ALIAS):
            yield alter


def problems():
    found = health.check(ALIAS, timeout=PATIENCE)
    assert found.state != "DOWN", found.reasons
    return [each.reason for each in found.findings if each.probe.name == "writes"]


def test_the_first_check_after_the_database_is_writable_again_finds_no_problem(alter):
    assert ["is read-only" in each for each in problems()] == [True]
    alter("RESET ALL")
    assert problems() == problems() == []


def test_a_read_only_server_that_accepts_no_new_connection_is_not_down(alter):
    before = problems()
    alter("ALLOW_CONNECTIONS false")
    assert problems() == problems() == before != []


def test_check_does_not_wait_long_for_a_new_connection(through, backend, database, monkeypatch):
    monkeypatch.setattr(inspection, "CONNECT_WAIT", 0.05)
    options = {"options": "-c default_transaction_read_only=on"}
    monkeypatch.setitem(connections.settings[database.alias], "OPTIONS", options)
    before = backend.why_read_only(PATIENCE)
    with socket.create_server((database.host, 0)) as silent:
        through.lead_to(silent.getsockname()[1])
        started = time.monotonic()
        assert backend.why_read_only(PATIENCE) == before != ()
        assert time.monotonic() - started < PATIENCE / 3


def test_check_of_a_writable_server_opens_no_connection(through, make_backend):
    backend = make_backend(POOL_SIZE=1)
    assert backend.why_read_only(PATIENCE) == backend.why_read_only(PATIENCE) == ()
    assert through.accepted == 1


def test_user_that_may_not_write_is_named(backend, database, role):  # noqa: F811
    database.sql(f"REVOKE UPDATE ON dref_lease FROM {role}")
    assert ["lacks SELECT, INSERT, UPDATE or DELETE" in each for each in backend.why_read_only(PATIENCE)] == [True]
