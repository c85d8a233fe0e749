"""A patient watcher finds increments by their versions, and is notified of them while it cannot."""

# ruff: noqa: F811 -- the fixtures are imported

import secrets
import time
from contextlib import ExitStack

import psycopg
import pytest

from dref_django.backends.postgres import change_index, polling
from dref_django.backends.postgres.registry import SLOW
from dref_django.core import event_loop
from dref_django.core.commands import Add, Write
from tests.backends.postgres.increments import increment, is_announced, keys, never_slow, set_clock  # noqa: F401
from tests.backends.postgres.roles import role  # noqa: F401
from tests.support.listening import Recorder
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.usefixtures("never_slow")


@pytest.fixture
def postgres_tables(own_postgres_tables):
    return own_postgres_tables


@pytest.fixture
def watch(database, make_backend):
    """Starts a patient watcher of "shop.". Returns its function `poll`, and what its listener has reported."""
    database.sql(change_index.CREATE)

    def start(limit=100, heartbeat=FOR_EVER):
        watch, heard = make_backend(heartbeat=heartbeat).watch_patiently(["shop."], limit), Recorder()

        async def listen():
            feed = watch.feed(heard)
            await feed.subscribe((), ["shop."])
            await feed.run()

        stack.callback(event_loop.submit(listen()).cancel)
        wait_until(lambda: heard.epochs, "the listener", PATIENCE)
        return watch.poll, heard

    with ExitStack() as stack:
        yield start


def assert_is_notified_instead(heard, backend, database):
    wait_until(lambda: len(heard.epochs) == 2, "the report that changes may have been missed", PATIENCE)
    assert is_announced(backend, database.url, "shop.later")


def test_increment_is_found_once_and_wakes_nobody(watch, backend, make_backend, database):
    poll, heard = watch()
    increment(backend, "blog.1")
    increment(make_backend(key_prefix="another site"), "shop.2")
    assert not is_announced(backend, database.url, "shop.1")
    assert poll() == ["shop.1"]
    assert poll() == []
    increment(backend, "shop.1")
    assert poll() == ["shop.1"]
    backend.execute([Write("shop.3", 1)])
    wait_until(lambda: heard.names() == ["shop.3"], "the notice of the write", PATIENCE)


def test_increment_that_ran_before_a_poll_and_commits_after_it_is_found(watch, backend):
    """Its commit takes just too little time for its writer to announce it. Only the polls' overlap finds it."""
    poll, _ = watch()
    for number in range(3):
        poll()
        ((now,),) = backend.pool.execute("SELECT dref_now(NULL)", (), time.monotonic() + PATIENCE)
        backend.execute([Add(f"shop.{number}", 1, op=secrets.token_bytes(8))], now=now - int(SLOW * 1e6))
        assert f"shop.{number}" in poll()


@pytest.mark.parametrize("step", [-3600, -0.5, 3600])
def test_increments_around_a_step_of_the_clock_are_found_once(watch, backend, database, step):
    poll, heard = watch()
    increment(backend, "shop.before")
    set_clock(database.url, step)
    increment(backend, "shop.after")
    assert sorted(poll()) == ["shop.after", "shop.before"]
    increment(backend, "shop.later")
    assert poll() == ["shop.later"]
    increment(backend, "shop.before")
    assert poll() == ["shop.before"]
    assert len(heard.epochs) == 1


def test_poll_after_an_outage_has_the_increments_that_a_failed_one_missed(watch, backend, database):
    poll, _ = watch()
    increment(backend, "shop.1")
    others = "application_name = 'dref_django' AND datname = current_database() AND query NOT LIKE '%LISTEN%'"
    found = poll()
    increment(backend, "shop.2")
    database.sql(f"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE {others}")  # noqa: S608
    assert found + poll() + poll() == ["shop.1", "shop.2"]


@pytest.mark.parametrize(
    "damage",
    [
        "DROP INDEX dref_entry_changed",
        "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'dref_entry_changed'::regclass",
        "DROP FUNCTION dref_changed",
    ],
)
def test_watcher_registers_when_it_can_no_longer_poll(watch, backend, database, damage):
    poll, heard = watch()
    database.sql(damage)
    assert poll() == []
    assert_is_notified_instead(heard, backend, database)


def test_watcher_registers_after_a_rejected_poll(role, watch, backend, database):
    poll, heard = watch()
    increment(backend, "shop.1")
    assert poll() == ["shop.1"], "the role needs no further privilege"
    database.sql(f"REVOKE SELECT ON dref_entry FROM {role}")  # noqa: S608
    assert poll() == []
    database.sql(f"GRANT SELECT ON dref_entry TO {role}")
    assert_is_notified_instead(heard, backend, database)


def test_watcher_registers_for_a_while_after_too_many_changes(watch, backend, database, monkeypatch):
    poll, heard = watch(limit=3)
    for number in range(3):
        increment(backend, f"shop.{number}")
    assert poll() + poll() == []
    assert_is_notified_instead(heard, backend, database)
    assert poll() == []
    clock = polling.clock
    monkeypatch.setattr(polling, "clock", lambda: clock() + polling.PAUSE)
    database.sql("DELETE FROM dref_entry")
    poll()
    increment(backend, "shop.1")
    assert poll() == ["shop.1"]


def test_watcher_starts_to_poll_when_the_index_appears(watch, backend, database):
    database.sql(change_index.DROP)
    poll, _ = watch(heartbeat=0.05)
    assert is_announced(backend, database.url, "shop.1")
    database.sql(change_index.CREATE)
    poll()
    wait_until(lambda: not keys(database), "the heartbeat that ends the registration", PATIENCE)
    assert not is_announced(backend, database.url, "shop.2")
    assert "shop.2" in poll()


def test_poll_reads_only_the_pages_that_have_changed(database):
    """This session has none of the backend's settings, as behind a pooler."""
    database.sql("""INSERT INTO dref_entry (space, name, num, version)
        SELECT 'dref', 'shop.' || n, n, 1e15 + n * 7919 % 20000 * 1e6 FROM generate_series(1, 20000) AS n""")
    database.sql(change_index.CREATE)
    database.sql("ANALYZE dref_entry")
    with psycopg.connect(database.url) as session:
        assert (
            len(session.execute("SELECT * FROM dref_changed('dref', '{shop.}', 1000019999000000, 9)").fetchall()) == 1
        )
        counts = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'dref_entry'"
        assert 0 < session.execute(counts).fetchone()[0] < 1000
