"""On PostgreSQL, a running flusher misses no increment, although writers don't announce them.

The backend has no heartbeat in these tests, so no periodic comparison hides a miss.
"""

import secrets
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import psycopg
import pytest
from django.db import connections

from dref_django.backends.base import Params
from dref_django.backends.postgres import PostgresBackend, change_index
from dref_django.core.commands import Add
from dref_django.migrations._scripts import EVERYTHING
from example_project.servers.pgbouncer import PgBouncer
from tests.backends.postgres.batches import execute
from tests.backends.postgres.increments import set_clock
from tests.fields.mirror import flushers
from tests.fields.mirror.flushers import flushing, rows, soon  # noqa: F401
from tests.fields.site import ModelSite
from tests.management.conftest import dref
from tests.releases.stores import RELEASES, unpack
from tests.settings import postgres_alias
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import PostgresServer, PostgresStandby, postgres_programs

# ruff: noqa: F811 -- the fixture is imported

pytestmark = [flushers.pytestmark, pytest.mark.trial, pytest.mark.not_mysql("it is about the store")]

SLOW_COMMITS = """
CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_sleep(NEW.num % 10 * 0.04); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER slow AFTER UPDATE ON dref_entry INITIALLY DEFERRED FOR EACH ROW
    WHEN (NEW.name LIKE '%score') EXECUTE FUNCTION slow();
"""


def sql(url, script):
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(script)
        return cursor.fetchall() if cursor.description else None


@pytest.fixture(scope="module")
def server():
    with PostgresServer(fsync=False) as server:
        yield server


@pytest.fixture
def url(server):
    """The store's database. It has the index on any version of PostgreSQL."""
    name = f"store_{secrets.token_hex(4)}"
    sql(server.url, f"CREATE DATABASE {name}")
    url = server.url_of(name)
    sql(url, EVERYTHING)
    sql(url, change_index.CREATE)
    return url


@pytest.fixture
def proxy(server):
    with TcpProxy("127.0.0.1", server.port) as proxy:
        yield proxy


@pytest.fixture
def backend(request, server, url, proxy):
    way = getattr(request, "param", "direct")
    alias = f"store-{proxy.port}"  # Django remembers the settings of an alias
    options = {"DATABASE_ALIAS": alias}
    settings = {**connections.settings["pg"], **postgres_alias(proxy.through(url))}
    with ExitStack() as stack:
        if way != "direct":
            settings["PORT"] = str(stack.enter_context(PgBouncer(server.port)).port)
            options |= {"LISTEN_DSN": f"port={server.port}"} if way == "LISTEN_DSN" else {"LOCKS": "lease"}
        connections.settings[alias] = settings
        stack.callback(connections.settings.pop, alias)
        params = Params(timeout=PATIENCE, heartbeat=FOR_EVER, options=options)
        yield stack.enter_context(installed(PostgresBackend(params)))


@contextmanager
def polling(url):
    with flushing() as flusher:
        soon(10, 20, 30)
        assert not is_registered(url)
        yield flusher


def is_registered(url):
    return sql(url, "SELECT count(*) > 0 FROM dref_watch")[0][0]


def assert_follows(rows):
    """Increments each row in turn, so that the last ones come after any comparison of all rows."""
    for row in rows:
        row.score.increment()
        soon(*[each.score.get() for each in rows])


@pytest.mark.parametrize("backend", ["direct", "LISTEN_DSN", "only PgBouncer"], indirect=True)
def test_columns_follow_quick_and_slow_commits(backend, rows, url):
    """The commits take 0.04, 0.08 and 0.36 seconds. Writers announce only the last one."""
    with polling(url), ThreadPoolExecutor() as threads:
        assert_follows(rows)
        for row in rows:
            row.score.decrement()
        soon(10, 20, 30)
        sql(url, SLOW_COMMITS)
        list(threads.map(lambda row, amount: row.score.increment(amount), rows, (1, 2, 9)))
        soon(11, 22, 39)


def test_columns_follow_a_writer_of_the_previous_release(backend, rows, url, tmp_path):
    earlier = unpack(RELEASES[-1], "package", tmp_path / "release")
    site = ModelSite(tmp_path, "")
    site.settings["DATABASES"] = {"default": postgres_alias(url)}
    site.settings["DREF_BACKENDS"] = {"default": {"BACKEND": "postgres", "TIMEOUT": PATIENCE}}
    amounts = {row.score.name: amount for row, amount in zip(rows, (1, 2, 9), strict=True)}
    program = f"""
        import dref_django
        from dref_django.backends import Params
        from dref_django.backends.postgres import PostgresBackend
        from dref_django.core.commands import Add
        assert dref_django.__file__.startswith({str(earlier)!r})
        backend = PostgresBackend(Params(timeout={PATIENCE}))
        for name, amount in {amounts!r}.items():
            backend.execute([Add(name, amount, op=os.urandom(8))])
        assert backend.background.flush({PATIENCE})
    """
    with polling(url):
        sql(url, SLOW_COMMITS)
        site.run(program, earlier)
        soon(11, 22, 39)


def test_columns_follow_after_the_clock_is_set_back(backend, rows, url):
    with polling(url):
        set_clock(url, -3600)
        assert_follows(rows)


def test_columns_follow_across_a_restart(backend, rows, url, server):
    with polling(url):
        rows[0].score.increment()
        server.restart()
        assert_follows(rows)
        assert not is_registered(url)


def test_columns_follow_across_a_failover_to_a_server_whose_clock_is_behind(backend, rows, url, server, proxy):
    with polling(url), PostgresStandby(server) as standby:
        promoted = url.replace(f":{server.port}/", f":{standby.port}/")
        sql(promoted, "SELECT pg_promote()")
        set_clock(promoted, -60)
        proxy.refuse()
        proxy.cut()
        with psycopg.connect(promoted) as writer:  # before the flusher has found the new primary
            execute(writer, "dref", [Add(rows[0].score.name, 5)], now=None)
        proxy.lead_to(standby.port)
        proxy.accept()
        soon(15, 20, 30)
        assert_follows(rows)
        assert not is_registered(promoted)
        proxy.lead_to(server.port)  # the flusher releases its lock after the standby has stopped


@pytest.mark.parametrize("has_index", [True, False])
def test_columns_follow_after_a_dump_is_restored(backend, rows, url, tmp_path, has_index):
    """A dump from before the upgrade has no index. The flusher is then notified."""
    programs = postgres_programs()
    with polling(url):
        subprocess.run([programs / "pg_dump", "--format=custom", f"--file={tmp_path / 'dump'}", url], check=True)
        listed = subprocess.check_output([programs / "pg_restore", "--list", tmp_path / "dump"], text=True)
        kept = [line for line in listed.splitlines() if has_index or "dref_entry_changed" not in line]
        (tmp_path / "list").write_text("\n".join(kept))
        restore = [programs / "pg_restore", "--clean", "--single-transaction", f"--use-list={tmp_path / 'list'}"]
        subprocess.run([*restore, f"--dbname={url}", tmp_path / "dump"], check=True)
        assert_follows(rows)
        if not has_index:
            wait_until(lambda: is_registered(url), "the flusher to register", PATIENCE)


def test_columns_follow_a_restored_backup(backend, rows, url, tmp_path):
    with polling(url):
        assert dref("backup", str(tmp_path / "refs.dref")).code == 0
        assert_follows(rows)
        assert dref("restore", str(tmp_path / "refs.dref"), "--replace").code == 0
        soon(10, 20, 30)
        assert_follows(rows)
