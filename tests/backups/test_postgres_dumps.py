"""Dumps of a database that stores the values. The statements come from docs/operations/backups.md."""

import re
import shlex
import subprocess

import psycopg
import pytest
from django.db import connections

from dref_django import Counter
from dref_django.backends.identity import store_id
from dref_django.backends.postgres.connections import Unusable
from dref_django.core.commands import ABSENT, Acquire, Append, Take, Window, Write
from tests.backends.identity.site import GuardedSite
from tests.fields.site import ModelSite
from tests.releases.stores import conninfo
from tests.settings import postgres_alias
from tests.support.patience import PATIENCE
from tests.support.processes import ROOT
from tests.support.servers import PostgresServer, postgres_programs

PAGE = (ROOT / "docs/operations/backups.md").read_text()


def on_page(pattern):
    (found,) = re.findall(pattern, PAGE)
    return found


def run(program, *arguments, check=True):
    command = [postgres_programs() / program, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert not (check and done.returncode), done.stderr
    return done.stderr


@pytest.fixture
def database(own_postgres_tables):
    return conninfo(connections.settings[own_postgres_tables])


@pytest.fixture
def start(new_store, own_postgres_tables):
    """Opens the backend again, as a worker that starts does."""
    opened = []

    def start():
        opened.append(new_store("postgres", prefix="shop", options={"DATABASE_ALIAS": own_postgres_tables}))
        return opened[-1]

    yield start
    for backend in opened:
        backend.close()


def dump_and_begin_restore(database, file):
    """Leaves the tables without rows and primary keys, as they are while `pg_restore` loads other tables."""
    run("pg_dump", "--format=custom", "--no-sync", "--file", file, database)
    run("pg_restore", "--dbname", database, "--clean", "--section=pre-data", file)


def finish_restore(database, file):
    """Returns the errors of `pg_restore`."""
    return run("pg_restore", "--dbname", database, "--section=data", "--section=post-data", file, check=False)


def test_worker_writes_no_id_into_a_table_that_is_being_restored(start, database, file):
    backend = start()
    before = store_id.identify(backend).id
    Counter("stock").increment(40)
    dump_and_begin_restore(database, file)

    with pytest.raises(Unusable, match="42P10"):
        store_id.identify(backend)

    assert finish_restore(database, file) == ""
    assert store_id.identify(backend).id == before
    assert Counter("stock").increment() == 41


@pytest.mark.parametrize(
    "commands",
    [
        pytest.param([Write("stock", 1, ABSENT)], id="compare-and-set"),
        pytest.param([Write("stock", 1), Write("other", 1)], id="batch"),
        pytest.param([Write("page", bytes(8)), Append("log", b"x", 100)], id="batch with an append"),
        pytest.param([Take("key", 1, (Window(10**9, 9),))], id="limit"),
        pytest.param([Acquire("lock:report", "node/1", 10**9, wait=10**9)], id="lease"),
    ],
)
def test_worker_inserts_nothing_into_a_table_without_its_key(commands, start, database):
    with psycopg.connect(database, autocommit=True) as restore:
        restore.execute("ALTER TABLE dref_entry DROP CONSTRAINT dref_entry_pkey")
        restore.execute("ALTER TABLE dref_lease DROP CONSTRAINT dref_lease_pkey")
    with pytest.raises(Unusable, match="lacks its primary key"):
        start().execute(commands, now=10**15)  # a given time rules out the plain statements, so the functions run


@pytest.mark.trial
def test_dump_brings_its_values_into_an_empty_or_truncated_database(tmp_path, file):
    with PostgresServer(fsync=False) as server, GuardedSite(tmp_path) as site:
        site.use("postgres", {})

        def use_new_database(name):
            run("psql", server.url, "-c", f"CREATE DATABASE {name}")
            site.settings["DATABASES"] = {"default": postgres_alias(server.url_of(name))}
            return server.url_of(name)

        def load_dump(url, *options):
            run("pg_dump", "--no-sync", "--file", file, *options, live)
            run("psql", url, "--file", file)
            return site.once("manage('migrate')", "views.increment(), reasons()")

        live = use_new_database("live")
        site.running().end()
        assert load_dump(use_new_database("empty")) == [42, ""]

        for name, options in {"whole": [], "only_data": ["--data-only"]}.items():
            new = use_new_database(name)
            site.once("manage('migrate')", "reasons()")
            run(*shlex.split(on_page(r"\$ (psql .*TRUNCATE.*)").replace("NEW_UNUSED_DATABASE", new)))
            assert load_dump(new, *options) == [42, ""]


SHOP = """
class Product(models.Model):
    stock = DRefCounterField()
"""


@pytest.mark.trial
def test_dump_brings_its_values_after_migrate_or_doctor_says_that_they_are_missing(tmp_path, file):
    with PostgresServer(fsync=False) as server:
        site = ModelSite(tmp_path, "")
        site.settings["DREF_BACKENDS"] = {"default": {"BACKEND": "postgres", "TIMEOUT": PATIENCE}}
        site.models(SHOP)

        def migrate_new_database(name, then):
            run("psql", server.url, "-c", f"CREATE DATABASE {name}")
            site.settings["DATABASES"] = {"default": postgres_alias(server.url_of(name))}
            site.run(f"manage('makemigrations shop'); manage('migrate'); manage('migrate'); {then}")
            return server.url_of(name)

        live = migrate_new_database("live", "Product.objects.create(stock=40)")
        run("pg_dump", "--no-sync", "--file", file, "--data-only", live)

        run("psql", migrate_new_database("migrated", ""), "--file", file)
        site.run("assert Product.objects.get().stock.get() == 40; assert 'dref.W11' not in manage('dref doctor')")

        run("psql", migrate_new_database("used", "assert 'W113' not in manage('dref doctor')"), "--file", file)
        site.run("said = manage('dref doctor'); assert 'W113: There are rows of shop.Product' in said, said")


@pytest.mark.trial
def test_commands_of_django_skip_the_tables(own_postgres_tables, tmp_path):
    with GuardedSite(tmp_path) as site:
        site.settings["DATABASES"] = {"default": connections.settings[own_postgres_tables]}
        site.use("postgres", {})
        shell = site.running()
        assert shell("manage('dumpdata')").strip() == "[]"
        statements = shell("manage('sqlsequencereset', 'dref_django') + manage('sqlflush')")
        for table in on_page(r'"TRUNCATE (.+)"').split(", "):
            assert table not in statements
        assert shell("manage('flush', '--no-input')", "views.get()") == 41
