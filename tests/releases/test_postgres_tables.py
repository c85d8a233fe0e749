"""Whatever a database has of our tables, what is missing is noticed, and `migrate` makes it."""

import re
from contextlib import ExitStack, suppress
from io import StringIO

import psycopg
import pytest
from django.core.management import call_command
from django.db import ProgrammingError, connections
from django.db.migrations.executor import MigrationExecutor

from dref_django import Counter, DRefError, lock
from dref_django.backends import Params
from dref_django.backends.postgres import PostgresBackend
from dref_django.core.commands import Add, Append, Status, Take, Window, Write
from dref_django.exceptions import Unsupported
from dref_django.monitoring import health
from tests.releases.stores import RELEASES, conninfo, load_postgres, new_database, unpack
from tests.support.kinds import installed
from tests.support.patience import PATIENCE

FORM = r"""
SELECT pg_get_functiondef(oid) FROM pg_proc WHERE proname LIKE 'dref\_%'
UNION ALL SELECT indexdef FROM pg_indexes WHERE tablename LIKE 'dref\_%'
UNION ALL SELECT concat_ws(' ', relname, reloptions, attnum, attname, atttypid, attcollation, attstorage, attnotnull,
        (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum))
    FROM pg_attribute JOIN pg_class AS c ON c.oid = attrelid WHERE relname LIKE 'dref\_%'
UNION ALL SELECT key || value FROM dref_meta WHERE key <> 'marker'
ORDER BY 1
"""


class Database:
    def __init__(self, settings):
        self.alias, self.conninfo = settings["NAME"], conninfo(settings)

    def sql(self, script):
        with psycopg.connect(self.conninfo) as connection:
            cursor = connection.execute(script)
            return cursor.fetchall() if cursor.description else None

    def migrate(self, *arguments):
        shown = StringIO()
        call_command("migrate", *(arguments or ["dref_django"]), database=self.alias, stdout=shown)
        return shown.getvalue()

    def in_use(self):
        return installed(PostgresBackend(Params(timeout=PATIENCE, options={"DATABASE_ALIAS": self.alias})))


@pytest.fixture
def make_database(postgres_server, django_db_blocker, tmp_path):
    """Makes an empty database, or one as a release left it."""

    def make(release=None):
        settings = stack.enter_context(new_database(postgres_server.url))
        if release:
            load_postgres(settings, unpack(release, "postgres", tmp_path))
        alias = settings["NAME"]
        connections.settings[alias] = {**connections.settings["pg"], **settings}
        stack.callback(connections.settings.pop, alias)
        stack.callback(connections[alias].close)
        return Database(settings)

    with django_db_blocker.unblock(), ExitStack() as stack:
        yield make


def count_under_a_lock(database):
    with database.in_use(), lock("visits"):
        return Counter("visits").increment()


def lookalikes(name):
    """Returns SQL that moves a function to another site's schema, and leaves one with other arguments in its place."""
    return (
        f"CREATE SCHEMA other; ALTER FUNCTION {name} SET SCHEMA other; "
        f"CREATE FUNCTION {name}() RETURNS integer RETURN 0"
    )


@pytest.mark.parametrize("release", RELEASES)
def test_migrations_alone_give_the_form_of_a_new_database(make_database, release):
    new, upgraded = make_database(), make_database(release)
    new.migrate()
    executor = MigrationExecutor(connections[upgraded.alias])
    executor.migrate(executor.loader.graph.leaf_nodes("dref_django"))
    assert upgraded.sql(FORM) == new.sql(FORM)


@pytest.mark.parametrize(
    ("release", "damage", "named"),
    [
        ("a825627", None, "column dref_lease.born"),
        (RELEASES[-1], "DROP FUNCTION dref_batch", "function dref_batch"),
        (RELEASES[-1], lookalikes("dref_sweep"), "function dref_sweep"),
        (RELEASES[-1], "DROP TABLE dref_lease", "table dref_lease"),
        (RELEASES[-1], "CREATE SCHEMA other; ALTER TABLE dref_lease SET SCHEMA other", "table dref_lease"),
        (RELEASES[-1], "TRUNCATE dref_meta", "lacks the tables"),
    ],
)
def test_tables_that_do_not_fit_are_reported_with_advice_that_works(make_database, release, damage, named):
    database = make_database(release)
    if damage:
        database.migrate()
        database.sql(damage)
    with database.in_use() as backend:
        found, (message,), shown = health.check(timeout=PATIENCE), backend.check(), StringIO()
        with pytest.raises(SystemExit):
            call_command("dref", "doctor", stdout=shown)
        assert (found.state, message.id) == (health.State.DOWN, "dref.E031")
        for text in (found.reasons[0], message.msg, shown.getvalue()):
            assert named in text
            assert "manage.py migrate" in text
        assert ("made what the database lacked" in database.migrate()) == bool(damage)
        assert health.check(timeout=PATIENCE).state is not health.State.DOWN
    assert count_under_a_lock(database) == 42


def test_lock_on_old_tables_says_to_migrate(make_database):
    with pytest.raises(DRefError, match=r"earlier release.*manage\.py migrate"):
        count_under_a_lock(make_database("a825627"))


@pytest.mark.parametrize("release", RELEASES[1:])
def test_tables_of_an_earlier_release_fit_before_migrate(make_database, release):
    with make_database(release).in_use() as backend:
        assert health.check(timeout=PATIENCE).state is not health.State.DOWN
        assert not [message for message in backend.check() if message.is_serious()]


@pytest.mark.parametrize("lack", ["not migrated", "migrated back", "dropped by hand"])
def test_only_logs_and_limits_wait_for_their_functions_and_need_no_restart(make_database, lack):
    database = make_database("5c37b41")
    page = Append("page", b"x", 100, b"12345678")
    batches = [[page], [page, Add("n", 1)], [Take("key", 1, (Window(10**9, 9),))]]
    with database.in_use() as backend:
        backend.execute([Write("page", bytes(8))])
        if lack != "not migrated":
            database.migrate()
            for commands in batches:
                backend.execute(commands)
            if lack == "migrated back":
                database.migrate("dref_django", "0007")
            else:
                database.sql("DROP FUNCTION dref_next_number, dref_take")
        for commands in batches:
            with pytest.raises(Unsupported, match=r"manage\.py migrate"):
                backend.execute(commands)
        with lock("visits"):
            assert Counter("visits").increment() == 42
        assert health.check(timeout=PATIENCE).state is not health.State.DOWN
        assert "dref.W038" in [message.id for message in backend.check()]
        database.migrate()
        assert {backend.execute(commands)[0].status for commands in batches} == {Status.APPLIED}
        assert "dref.W038" not in [message.id for message in backend.check()]


def test_function_of_limits_in_another_schema_or_with_other_arguments_counts_as_missing(make_database):
    database = make_database()
    database.migrate()
    database.sql(lookalikes("dref_take"))
    with database.in_use() as backend:
        (message,) = [message for message in backend.check() if message.id == "dref.W038"]
    assert "lacks: function dref_take." in message.msg


def test_migrating_back_removes_only_the_registry(make_database):
    never, database = make_database(), make_database()
    executor = MigrationExecutor(connections[never.alias])
    executor.migrate([("dref_django", "0011_primary_keys")])
    database.migrate()
    database.migrate("dref_django", "0011")
    assert database.sql(FORM) == never.sql(FORM)


@pytest.mark.parametrize("damage", ["DROP TABLE dref_watch", "DROP FUNCTION dref_await_increments"])
def test_doctor_reports_a_damaged_registry_and_migrate_repairs_it(make_database, damage):
    database, shown = make_database(), StringIO()
    database.migrate()
    form = database.sql(FORM)
    database.sql(damage)
    with database.in_use(), suppress(SystemExit):
        call_command("dref", "doctor", stdout=shown)
    assert "dref.W039" in shown.getvalue()
    assert "made what the database lacked" in database.migrate()
    assert database.sql(FORM) == form


def test_migration_waits_for_no_running_writer(make_database):
    database = make_database("5c37b41")
    database.sql(f"ALTER DATABASE {database.alias} SET lock_timeout = '10s'")
    epoch = database.sql("SELECT dref_epoch()")
    with psycopg.connect(database.conninfo) as writer:
        writer.execute("UPDATE dref_entry SET base = base; UPDATE dref_lease SET since = since")
        database.migrate()
    assert database.sql("SELECT dref_epoch()") == epoch


def test_migration_adds_the_keys_that_a_restore_has_left_out(make_database):
    new, database = make_database(), make_database("3495104e")  # the last one without that migration
    new.migrate()
    database.sql("""
        ALTER TABLE dref_entry DROP CONSTRAINT dref_entry_pkey;
        ALTER TABLE dref_lease DROP CONSTRAINT dref_lease_pkey;
        INSERT INTO dref_lease (space, name, token) VALUES ('dref', 'twice', 9), ('dref', 'twice', 5);
        INSERT INTO dref_entry (space, name, num, version)
            SELECT space, name, 1, version + 1 FROM dref_entry WHERE name = 'visits';
    """)
    with pytest.raises(ProgrammingError, match="duplicate values") as refusal:
        database.migrate()
    database.sql(re.search(r"DELETE FROM dref_entry .+?;", str(refusal.value))[0])
    database.migrate()
    assert database.sql(FORM) == new.sql(FORM)
    assert database.sql("SELECT token FROM dref_lease WHERE name = 'twice'") == [(9,)]
    assert count_under_a_lock(database) == 42


def test_new_first_schema_of_the_search_path_hides_no_value(make_database):
    database = make_database("a825627")
    database.sql(f"CREATE SCHEMA later; ALTER DATABASE {database.alias} SET search_path = later, public")
    database.migrate()
    assert count_under_a_lock(database) == 42


@pytest.mark.parametrize(
    "start_afresh",
    ["TRUNCATE django_migrations", "DROP TABLE django_migrations, dref_meta, dref_entry, dref_lease CASCADE"],
)
def test_migrations_run_again_over_what_is_left(make_database, start_afresh):
    """Without signals, as django-test-migrations runs them."""
    database = make_database()
    database.migrate()
    database.sql(start_afresh)
    executor = MigrationExecutor(connections[database.alias])
    executor.migrate(executor.loader.graph.leaf_nodes("dref_django"))
    assert count_under_a_lock(database) == 1
    assert database.sql("SELECT 1 FROM django_migrations WHERE name = '0001_initial'"), "earlier releases look for it"


class NothingHere:
    def allow_migrate(self, *_, **__):
        return False


def test_tables_are_made_without_migrations_where_the_router_allows(make_database, settings):
    database = make_database()
    settings.MIGRATION_MODULES = {"dref_django": None}
    settings.DATABASE_ROUTERS = [NothingHere()]
    database.migrate("dref_django", "--run-syncdb")
    assert database.sql("SELECT to_regclass('dref_entry')") == [(None,)]
    settings.DATABASE_ROUTERS = []
    database.migrate("dref_django", "--run-syncdb")
    assert count_under_a_lock(database) == 1


def test_database_of_a_later_release_is_left_alone(make_database):
    database = make_database()
    database.migrate()
    database.sql("INSERT INTO django_migrations (app, name, applied) VALUES ('dref_django', '0999_later', now())")
    database.sql("DROP FUNCTION dref_batch")
    before = database.sql(FORM)
    database.migrate()
    assert database.sql(FORM) == before
