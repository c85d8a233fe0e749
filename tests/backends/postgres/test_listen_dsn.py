"""LISTEN_DSN leads to a standby, follows a switchover, or names a user who may only listen."""

import re
from contextlib import ExitStack

import psycopg
import pytest
from django.db import connections

from dref_django import Counter, lock
from dref_django.backends.base import Params
from dref_django.backends.postgres import PostgresBackend
from dref_django.core.commands import Add
from dref_django.streams.hub import get_hub
from example_project.servers.pgbouncer import PgBouncer
from tests.faults.labs import PostgresLab
from tests.settings import postgres_alias
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import ROOT, wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import PostgresServer, PostgresStandby

pytestmark = pytest.mark.trial


@pytest.fixture
def stack(monkeypatch):
    """Closes backends and servers before `monkeypatch` removes their aliases."""
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def primary(stack):
    server = stack.enter_context(PostgresServer(fsync=False))
    PostgresLab.migrate(server)
    return server


@pytest.fixture
def standby(stack, primary):
    return stack.enter_context(PostgresStandby(primary))


@pytest.fixture
def backend_on(stack, monkeypatch):
    """Makes a backend whose alias leads to a server. It has no heartbeat, so only notifications update its watchers."""

    def make(server, **options):
        alias = f"at-{server.port}"
        monkeypatch.setitem(connections.settings, alias, {**connections.settings["pg"], **postgres_alias(server.url)})
        params = Params(timeout=PATIENCE, heartbeat=FOR_EVER, options={"DATABASE_ALIAS": alias, **options})
        backend = PostgresBackend(params)
        stack.callback(backend.close)
        stack.callback(get_hub(backend).close)
        return backend

    return make


def sql(server, statement):
    with psycopg.connect(server.url, autocommit=True) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else []


def manuals_example(first, second):
    """Returns the manual's LISTEN_DSN for two servers, with their addresses."""
    page = (ROOT / "docs/operations/postgres.md").read_text()
    (rest,) = re.findall(r'"host=db1,db2 port=5432 ([^"]+)"', page)
    return f"host=127.0.0.1,127.0.0.1 port={first.port},{second.port} {rest}"


def assert_locks_writes_and_watches(counter, other_process):
    counter.peek()
    with lock("billing", timeout=PATIENCE):
        value = counter.increment()
    assert other_process.execute([Add(counter.name, 1)])[0].data == value + 1
    wait_until(lambda: counter.peek() == value + 1, "the notification", PATIENCE)


def test_manuals_example_follows_a_switchover(stack, primary, standby, backend_on):
    balancer = stack.enter_context(TcpProxy("127.0.0.1", primary.port))
    pooler = stack.enter_context(PgBouncer(balancer.port))
    listen_dsn = manuals_example(primary, standby)
    with installed(backend_on(pooler, LISTEN_DSN=listen_dsn)):
        orders = Counter("orders")
        assert_locks_writes_and_watches(orders, backend_on(primary))
        wait_until(lambda: sql(standby, "SELECT 1 FROM dref_entry WHERE num = 2"), "replication", PATIENCE)

        primary.stop()
        (primary.dir / "data/standby.signal").touch()
        primary.start()
        assert sql(standby, "SELECT pg_promote()") == [(True,)]
        balancer.lead_to(standby.port)
        balancer.cut()

        assert orders.get() == 2
        assert_locks_writes_and_watches(orders, backend_on(pooler, LISTEN_DSN=listen_dsn))
    assert sql(standby, "SELECT num FROM dref_entry WHERE name = 'orders'") == [(4,)]


def test_message_about_a_standby_names_listen_dsn_if_it_is_set(primary, standby, backend_on):
    (reason,) = backend_on(primary, LISTEN_DSN=f"port={standby.port}").why_read_only(PATIENCE)
    assert re.search("LISTEN_DSN.*DATABASES.*standby", reason)
    (reason,) = backend_on(standby).why_read_only(PATIENCE)
    assert "LISTEN_DSN" not in reason


def test_commands_use_the_alias_if_the_user_of_listen_dsn_may_only_listen(primary, backend_on):
    sql(primary, "CREATE ROLE listener LOGIN; GRANT SELECT ON dref_meta TO listener")
    with installed(backend_on(primary, LISTEN_DSN="user=listener")):
        orders = Counter("orders")
        assert_locks_writes_and_watches(orders, backend_on(primary))
        assert sql(primary, "SELECT 1 FROM pg_stat_activity WHERE usename = 'listener'")
