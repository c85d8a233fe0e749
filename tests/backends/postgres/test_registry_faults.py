"""Watchers get each increment after a restore, a crash or a failover, behind PgBouncer, and during a deploy."""

import subprocess
from importlib import import_module

import psycopg
import pytest
from django.db import connections

from dref_django.backends.postgres import watch_keys
from dref_django.migrations._scripts import in_place
from tests.backends.postgres.increments import assert_heard, increment, is_announced, keys, never_slow  # noqa: F401
from tests.faults.labs import PostgresLab
from tests.settings import postgres_alias
from tests.support.listening import Listening, until
from tests.support.patience import PATIENCE
from tests.support.proxy import TcpProxy
from tests.support.servers import PostgresServer, PostgresStandby, postgres_programs

pytestmark = [pytest.mark.trial, pytest.mark.usefixtures("never_slow")]

QUICK = 0.05


@pytest.fixture
def postgres_tables(own_postgres_tables):
    return own_postgres_tables


async def test_a_dump_is_restored_under_a_watcher(make_backend, database, tmp_path):
    def run(program, *arguments):
        subprocess.run([postgres_programs() / program, "--dbname", database.url, *arguments], check=True)

    writer = make_backend()
    increment(writer, "n")
    run("pg_dump", "--format=custom", "--file", tmp_path / "dump")
    async with Listening(make_backend(heartbeat=QUICK)) as listening:
        await listening.feed.subscribe(["n"], [])
        run("pg_restore", "--clean", tmp_path / "dump")
        await until(lambda: keys(database) - {watch_keys.EVERYTHING})
        await until(lambda: len(listening.heard.epochs) > len(listening.heard.downs))
        await assert_heard(writer, listening, "n")


@pytest.mark.parametrize("fault", ["crash", "failover"])
async def test_a_watcher_registers_again_on_the_next_server(make_backend, monkeypatch, fault):
    with PostgresServer(fsync=False) as server, TcpProxy("127.0.0.1", server.port) as proxy:
        PostgresLab.migrate(server)
        alias = f"registry-{proxy.port}"
        settings = {**connections.settings["pg"], **postgres_alias(proxy.through(server.url))}
        monkeypatch.setitem(connections.settings, alias, settings)
        writer, watcher = (make_backend(DATABASE_ALIAS=alias) for _ in range(2))

        async def check(url):
            await listening.ups(2)
            await assert_heard(writer, listening, "n")
            assert not is_announced(writer, url, "other")
            watcher.close()
            writer.close()

        async with Listening(watcher) as listening:
            await listening.feed.subscribe(["n"], [])
            await assert_heard(writer, listening, "n")
            if fault == "crash":
                server.kill()
                server.start()
                await check(server.url)
                return
            with PostgresStandby(server) as standby, psycopg.connect(standby.url, autocommit=True) as admin:
                server.kill()
                admin.execute("SELECT pg_promote(true, %s)", [int(PATIENCE)])
                proxy.lead_to(standby.port)
                await check(standby.url)


@pytest.mark.parametrize("mode", ["session", "transaction"])
async def test_behind_pgbouncer(behind_pgbouncer, make_backend, database, mode):
    behind_pgbouncer(mode=mode)
    writer = make_backend()
    watcher = make_backend() if mode == "session" else make_backend(LISTEN_DSN=f"port={database.port}")
    async with Listening(watcher) as listening:
        await listening.feed.subscribe(["n"], [])
        await assert_heard(writer, listening, "n")
        assert not is_announced(writer, database.url, "other")


async def test_a_session_that_a_pooler_shares_registers_nothing(behind_pgbouncer, make_backend, database):
    behind_pgbouncer(mode="transaction")
    async with Listening(make_backend()) as listening:
        await listening.feed.subscribe(["n"], [])
        assert not keys(database)


def migrate_back(database):
    database.sql(import_module("dref_django.migrations.0012_watches").DROP)


async def test_processes_that_start_before_migrate_need_no_restart(make_backend, database):
    migrate_back(database)
    writer, watcher = make_backend(), make_backend(heartbeat=QUICK)
    async with Listening(watcher) as listening:
        await listening.feed.subscribe(["n"], [])
        await assert_heard(writer, listening, "n")
        database.sql(in_place("postgres_0012.sql"))
        for each in (writer, watcher):
            each.facts()  # any new connection finds the registry
        await until(lambda: keys(database) and watch_keys.EVERYTHING not in keys(database))  # at its next heartbeat
        await assert_heard(writer, listening, "n")
        assert not is_announced(writer, database.url, "other")
        assert listening.heard.downs == []
