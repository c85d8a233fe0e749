"""A server that answers, but refuses: the class of each error, what it says, and whether anything was changed."""

import os
import signal
from contextlib import closing

import psycopg
import pytest
from django.db import connections

from dref_django import Counter, DRefError, Unavailable, lock
from dref_django.backends.postgres.connections import Unusable
from dref_django.monitoring import health
from tests.backends.deadlines import time_limit, two_attempts
from tests.backends.postgres.conftest import Database
from tests.backends.postgres.leases import take
from tests.backends.postgres.roles import role  # noqa: F401
from tests.faults.labs import PostgresLab
from tests.support.dead_server import DEAD_PORT
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import PostgresServer, PostgresStandby

ANSWERED = "the server answered with an error ("
UNCHANGED = "Nothing was changed."
DEAD = (
    r"(?s)^DREF_BACKEND: the server cannot be reached \(.*\)\. "
    r"Nothing was changed\. Check that the server is running and that the setting points at it\.$"
)
CANCEL = """
CREATE FUNCTION stop() RETURNS trigger LANGUAGE plpgsql
    AS $$BEGIN PERFORM pg_cancel_backend(pg_backend_pid()); PERFORM pg_sleep(60); RETURN NEW; END$$;
CREATE TRIGGER stop BEFORE INSERT ON dref_entry FOR EACH ROW EXECUTE FUNCTION stop();
CREATE TRIGGER stop BEFORE INSERT ON dref_lease FOR EACH ROW EXECUTE FUNCTION stop();
"""
REFUSALS = {
    "read-only": ("ALTER ROLE {role} SET default_transaction_read_only = on", Unavailable, ANSWERED, "read-only"),
    "connection limit": ("ALTER ROLE {role} CONNECTION LIMIT 0", Unavailable, ANSWERED, "too many connections"),
    "no login": ("ALTER ROLE {role} NOLOGIN", Unavailable, ANSWERED, "not permitted to log in"),
    "no CONNECT": ("REVOKE CONNECT ON DATABASE {name} FROM PUBLIC", Unavailable, ANSWERED, "permission denied"),
    "no grants": ("DROP OWNED BY {role}", Unavailable, ANSWERED, "permission denied for table"),
    "no changes": ("REVOKE INSERT ON dref_entry, dref_lease FROM {role}", Unusable, "rejected", "permission denied"),
    "cancelled": (CANCEL, Unavailable, "was cancelled", "due to user request"),
}
"""For each refusal: the SQL that provokes it, the class of the error, and its words."""


@pytest.fixture
def database(own_postgres_tables):
    return Database(own_postgres_tables)


@pytest.fixture
def site(make_backend):
    with installed(make_backend()) as backend:
        yield backend


def take_lock():
    with lock("report", timeout=0):
        pass


def assert_refused(call, kind, *words):
    for function in (lambda: call(Counter("visits"), "increment"), take_lock):
        with two_attempts(), pytest.raises(DRefError) as raised:
            function()
        assert type(raised.value) is kind
        assert [word for word in (*words, UNCHANGED) if word not in str(raised.value)] == [], raised.value
        assert "reached" not in str(raised.value)


def assert_reported_as_answering(backend):
    with two_attempts():
        reports = [*health.check().reasons, *map(str, backend.check())]
    assert [text for text in reports if "cannot be reached" in text or "server runs" in text] == []


@pytest.mark.parametrize("refusal", REFUSALS.values(), ids=REFUSALS)
def test_refusal_is_named_and_changes_nothing(database, role, site, call, refusal):  # noqa: F811
    sql, *expected = refusal
    database.sql(sql.format(role=role, name=database.alias))
    assert_refused(call, *expected)
    assert_reported_as_answering(site)
    assert database.sql("SELECT FROM dref_entry WHERE name = 'visits' UNION ALL SELECT FROM dref_lease") == []


@pytest.mark.parametrize("sql", ["DROP OWNED BY {role}", "REVOKE EXECUTE ON FUNCTION dref_epoch FROM PUBLIC"])
def test_check_names_missing_grants(database, role, site, sql):  # noqa: F811
    database.sql(sql.format(role=role))
    (message,) = site.check()
    assert message.id == "dref.E032"
    assert [word for word in ("GRANT SELECT", "dref_django_store", "EXECUTE") if word not in message.hint] == []


def test_check_advises_no_grant_for_a_catalog_that_is_hidden(database, role, site):  # noqa: F811
    database.sql("REVOKE SELECT ON pg_roles FROM PUBLIC")
    (message,) = site.check()
    assert (message.id, message.hint) == ("dref.E032", None)


def test_missing_usage_of_the_schema_is_named(database, role, site):  # noqa: F811
    database.sql("REVOKE USAGE ON SCHEMA public FROM PUBLIC")
    with pytest.raises(Unusable, match="USAGE on their schema"):
        Counter("visits").increment()


def test_repeated_refusal_keeps_its_words_while_the_pool_backs_off(database, role, site):  # noqa: F811
    database.sql(f"DROP OWNED BY {role}")
    for _ in range(5):
        with two_attempts(), pytest.raises(Unavailable, match="answered with an error"):
            Counter("visits").increment()


# --- servers of their own -----------------------------------------------------------------------------------------


@pytest.fixture
def own_server(database, monkeypatch):
    """A migrated server, at which the alias points."""
    with PostgresServer(fsync=False) as server:
        PostgresLab.migrate(server)
        monkeypatch.setitem(connections.settings[database.alias], "PORT", str(server.port))
        monkeypatch.setitem(connections.settings[database.alias], "NAME", "postgres")
        yield server


@pytest.mark.trial
def test_standby_and_stopping_server_are_named(database, own_server, make_backend, call, monkeypatch):
    with PostgresStandby(own_server) as standby, monkeypatch.context() as patch:
        patch.setitem(connections.settings[database.alias], "PORT", str(standby.port))
        with installed(make_backend()) as backend:
            assert_refused(call, Unavailable, ANSWERED, "read-only")
            assert_reported_as_answering(backend)

    with closing(psycopg.connect(own_server.url)), installed(make_backend()) as backend:
        os.kill(own_server.pid, signal.SIGTERM)  # it waits for the open connection
        wait_until(lambda: not own_server._answers(), "the shutdown to begin", PATIENCE)
        assert_refused(call, Unavailable, ANSWERED, "shutting down")
        assert_reported_as_answering(backend)


# --- servers that don't answer ------------------------------------------------------------------------------------


def assert_unreachable(backend, call):
    for function in (lambda: call(Counter("visits"), "increment"), lambda: take(backend, "report")):
        with two_attempts(), pytest.raises(Unavailable, match=DEAD):
            function()


def test_dead_server_keeps_its_sentence(through, site, call):
    through.refuse()
    assert_unreachable(site, call)
    (message,) = site.check()
    assert "PostgreSQL cannot be reached: " in message.msg
    assert message.hint == "Check that the server runs and that DATABASES points at it."


def test_frozen_server_keeps_its_sentence(through, site, call):
    through.blackhole()
    with time_limit(site, 0.2):
        assert_unreachable(site, call)
    through.heal()


@pytest.mark.trial
def test_dead_server_behind_a_pooler_keeps_its_sentence(database, behind_pgbouncer, make_backend, call):
    database.port = DEAD_PORT
    behind_pgbouncer(options={"client_login_timeout": "0.1", "query_wait_timeout": "0.1"})
    with installed(make_backend()) as backend:
        assert_unreachable(backend, call)
