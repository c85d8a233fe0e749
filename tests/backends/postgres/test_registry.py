"""A plain increment is announced only if some process has registered that it watches it."""

import asyncio
from contextlib import asynccontextmanager

import psycopg
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dref_django import Counter, Flag
from dref_django.backends.postgres import registry, watch_keys
from dref_django.core.commands import Acquire, Delete, Read, Write
from tests.backends.postgres.conftest import OP
from tests.backends.postgres.increments import assert_heard, increment, is_announced, keys, never_slow  # noqa: F401
from tests.backends.postgres.leases import TTL, owner
from tests.backends.postgres.roles import role  # noqa: F401
from tests.support.kinds import installed
from tests.support.listening import Listening, until

QUICK = 0.03
HANGING_COMMITS = """
CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
    AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER hang AFTER UPDATE ON dref_entry INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hang();
SELECT pg_advisory_lock(1)
"""
WAITING = """
SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'
"""


@pytest.fixture
def postgres_tables(own_postgres_tables):
    return own_postgres_tables


@pytest.fixture
def writer(make_backend):
    """A backend that has connected, and so has found the registry."""
    writer = make_backend()
    increment(writer, "n")
    return writer


def warnings(backend):
    return [message for message in backend.check() if message.id == "dref.W039"]


@pytest.mark.usefixtures("never_slow")
class TestWhatIsAnnounced:
    def test_a_site_that_watches_flags_announces_no_increment(self, writer, backend, database):
        with installed(backend):
            Flag("banner").peek()
            assert not is_announced(writer, database.url, "views", lambda _, name: Counter(name).increment())

    @pytest.mark.parametrize("command", [Write("n", 5, op=OP), Delete("n", op=OP)], ids=["write", "delete"])
    def test_other_changes_need_no_watcher(self, writer, database, command):
        assert is_announced(writer, database.url, "n", lambda *_: writer.execute([command]))

    @pytest.mark.parametrize(("names", "prefixes"), [(["shop.n"], []), ([], ["shop."]), ([], ["shop.n"])])
    async def test_only_watched_increments_are_announced(self, writer, backend, database, names, prefixes):
        async with Listening(backend) as listening:
            await listening.feed.subscribe(names, prefixes)
            await assert_heard(writer, listening, "shop.n")
            assert not is_announced(writer, database.url, "blog.n")

    async def test_a_feed_that_subscribes_before_it_runs_is_registered(self, writer, backend):
        for name in ("before the connection", "on an open connection"):
            listening = Listening(backend)
            await listening.feed.subscribe([name], [])
            async with listening:
                await assert_heard(writer, listening, name)

    async def test_announcements_end_after_the_subscription(self, writer, make_backend, database):
        async with Listening(make_backend(heartbeat=QUICK)) as listening:
            await listening.feed.subscribe(["n"], [])
            await listening.feed.unsubscribe(["n"], [])
            await until(lambda: not keys(database))
            assert not is_announced(writer, database.url, "n")

    async def test_keys_of_an_ended_session_are_removed(self, backend, make_backend, database):
        async with Listening(make_backend(heartbeat=QUICK)):
            async with Listening(backend) as ending:
                await ending.feed.subscribe(["n"], [])
                assert keys(database)
            backend.close()
            await until(lambda: not keys(database))

    async def test_many_rows_of_a_field_take_few_keys(self, writer, backend, database):
        async with Listening(backend) as listening:
            await listening.feed.subscribe([f"shop.article.views:{pk}" for pk in range(2000)], [])
            assert len(keys(database)) <= watch_keys.FAMILY_LIMIT
            await assert_heard(writer, listening, "shop.article.views:1999")


@given(st.lists(st.text("ab1.:/\x1fé", max_size=14), min_size=1, max_size=9), st.integers(0, 14), st.integers(1, 9))
def test_a_writer_looks_for_a_key_of_each_watcher(names, length, limit):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(watch_keys, "FAMILY_LIMIT", 2)
        patch.setattr(watch_keys, "LIMIT", limit)
        by_name = watch_keys.WatchKeys("site")
        by_name.add(names, [])
    for name in names:
        by_prefix = watch_keys.WatchKeys("site")
        by_prefix.add([], [name[:length]])
        asked = set(map(int, watch_keys.keys_of_change("site", name).strip("{}").split(",")))
        assert asked & by_name.keys
        assert asked & by_prefix.keys


def test_keys_stay_the_same_in_later_releases():
    expected = "{-1,3108360948,3829185294,1771905276,1520608229,822319448,1813266322}"
    assert watch_keys.keys_of_change("dref", "shop.article.views:17") == expected


class TestGate:
    @asynccontextmanager
    async def committing(self, writer, database):
        """An increment has found no watcher, and its commit hangs until the end of the block."""
        with psycopg.connect(database.url, autocommit=True) as session:
            session.execute(HANGING_COMMITS)
            running = asyncio.ensure_future(asyncio.to_thread(increment, writer, "n"))
            await until(lambda: database.sql(WAITING) == [(1,)])
            yield
        await running

    @pytest.mark.usefixtures("never_slow")
    async def test_a_new_watcher_reads_an_increment_that_was_being_committed(self, writer, backend, database):
        async def subscribe_and_read():
            await listening.feed.subscribe(["n"], [])
            return backend.execute([Read("n")])[0].data

        database.sql("ALTER FUNCTION dref_await_increments SET lock_timeout = 0")
        async with Listening(backend) as listening:
            async with self.committing(writer, database):
                reading = asyncio.ensure_future(subscribe_and_read())
                await until(lambda: reading.done() or database.sql(WAITING) == [(2,)])
                assert keys(database), "later increments must find the watcher, also if its wait times out"
            assert await reading == 2

    async def test_a_commit_that_outlasts_the_watchers_wait_is_announced(self, writer, backend, database):
        async with Listening(backend) as listening:
            async with self.committing(writer, database):
                await listening.feed.subscribe(["n"], [])
            await until(lambda: listening.heard.names() == ["n"])
            assert len(listening.heard.epochs) == 1, "other streams would get a gap"

    @pytest.mark.usefixtures("never_slow")
    def test_an_increment_is_announced_instead_of_waiting_for_the_gate(self, writer, database):
        with psycopg.connect(database.url) as registering:
            registering.execute("SELECT dref_watch_more(7, '{7}')")
            assert is_announced(writer, database.url, "n")

    def test_a_stricter_isolation_level_counts_as_watched(self, database):
        with psycopg.connect(database.url) as session:
            session.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            assert session.execute("SELECT dref_is_watched('{7}')").fetchone() == (True,)


@pytest.mark.usefixtures("never_slow")
class TestDamage:
    async def test_a_heartbeat_restores_lost_keys(self, writer, make_backend, database):
        async with Listening(make_backend(heartbeat=QUICK)) as listening:
            await listening.feed.subscribe(["n"], [])
            database.sql("DELETE FROM dref_watch")
            await until(lambda: keys(database))
            await assert_heard(writer, listening, "n")

    async def test_a_failed_registration_keeps_the_locks_and_is_repeated(self, writer, make_backend, database, caplog):
        backend = make_backend(heartbeat=QUICK)
        async with Listening(backend) as listening:
            backend.execute([Acquire("job", owner(backend), TTL)])
            number = backend.listener.number
            database.sql("ALTER TABLE dref_watch DROP CONSTRAINT dref_watch_pkey")  # as during pg_restore
            await listening.feed.subscribe(["n"], [])
            await listening.feed.subscribe(["m"], [])
            assert not keys(database)
            database.sql("ALTER TABLE dref_watch ADD PRIMARY KEY (key, session)")
            await until(lambda: keys(database))
            await assert_heard(writer, listening, "n")
            assert (backend.listener.number, listening.heard.downs) == (number, [])
        assert caplog.text.count("could not register") == 1

    @pytest.mark.parametrize("part", ["TABLE dref_watch", "FUNCTION dref_is_watched"])
    def test_without_the_registry_each_increment_is_announced(self, writer, database, part):
        assert not warnings(writer)
        database.sql(f"DROP {part}")
        assert is_announced(writer, database.url, "n")
        assert increment(writer, "n").data == 3
        (message,) = warnings(writer)
        assert f"lacks: {part.lower()}." in message.msg


@pytest.mark.usefixtures("never_slow")
class TestRestrictedRole:
    async def test_a_role_that_may_only_read_values_can_watch(self, role, backend, database):  # noqa: F811
        database.sql(f"REVOKE INSERT, UPDATE, DELETE ON dref_meta, dref_entry, dref_lease FROM {role}")
        async with Listening(backend) as listening:
            await listening.feed.subscribe(["n"], [])
            assert len(keys(database) - {watch_keys.EVERYTHING}) == 1

    @pytest.mark.parametrize("part", ["TABLE dref_watch", "FUNCTION dref_is_watched"])
    def test_increments_work_without_the_grants_and_the_check_restores_them(self, role, writer, database, part):  # noqa: F811
        """As after `pg_restore --no-privileges`."""
        assert not is_announced(writer, database.url, "n")
        database.sql(f"REVOKE ALL ON {part} FROM PUBLIC")
        assert is_announced(writer, database.url, "n")
        (message,) = warnings(writer)
        database.sql(message.hint.partition("run: ")[2])
        assert not warnings(writer)
        assert not is_announced(writer, database.url, "n")


def test_the_margin_is_below_the_wait_for_the_gate(database):
    ((setting,),) = database.sql("SELECT proconfig[1] FROM pg_proc WHERE proname = 'dref_await_increments'")
    assert int(setting.removeprefix("lock_timeout=")) > registry.SLOW * 1000
