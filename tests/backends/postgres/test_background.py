"""What no caller waits for: old rows and idle connections go away by themselves."""

import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from dref_django.backends.postgres import background, pool
from dref_django.core.commands import RETENTION, Acquire, Add, Notice, Patch, Read, Take, Window
from tests.backends.postgres.conftest import OP, Database, MakeBackend
from tests.support.listening import Listening
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy

OLD_ROWS = (
    "INSERT INTO dref_lease (space, name, token, born) SELECT %s, 'old' || n, 1, 1 FROM generate_series(1, 2500) AS n",
    ("INSERT INTO dref_entry (space, name, version, deadline)"
    " SELECT %s, 'old' || n, 1, 1 FROM generate_series(1, 2500) AS n"),
)  # fmt: skip


def rows(database: Database, space: str) -> int:
    tables = (f"(SELECT count(*) FROM {table} WHERE space = %s)" for table in ("dref_lease", "dref_entry"))  # noqa: S608
    return int(database.sql(f"SELECT {' + '.join(tables)}", space, space)[0][0])


def test_process_that_only_takes_locks_removes_all_old_rows(
    make_backend: MakeBackend, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(background, "SWEEP_PERIOD", 0.0)
    monkeypatch.setattr(background, "TICK", 0.01)
    backend = make_backend()
    space = backend.params.key_prefix
    for statement in OLD_ROWS:
        database.sql(statement, space)
    backend.execute([Acquire("a", f"{backend.node_id()}/1", 10**7)])
    wait_until(lambda: rows(database, space) == 1, "all but the lease to be removed", PATIENCE)


def test_sweep_removes_only_rows_that_nobody_has_needed_for_an_hour(own_postgres_tables):
    database = Database(own_postgres_tables)
    ((now,),) = database.sql("SELECT dref_now(NULL)")
    lately, long_ago = now - RETENTION // 2, now - 2 * RETENTION
    entries = {"value": None, "expiring": now + RETENTION, "deleted": lately, "old 1": long_ago, "old 2": long_ago}
    leases = {  # token, deadline, and how long somebody waits
        "held for hours": (long_ago, now + RETENTION, []),
        "released": (lately, 0, []),
        "awaited": (long_ago, 0, [now + RETENTION]),
        "old 1": (long_ago, 0, []),
        "old 2": (long_ago, long_ago, [long_ago]),
    }
    for name, deadline in entries.items():
        database.sql("INSERT INTO dref_entry (space, name, version, deadline) VALUES ('s', %s, 1, %s)", name, deadline)
    assert database.sql("SELECT dref_sweep(1)") == [(True,)], "there may be more"
    assert database.sql("SELECT dref_sweep(9)") == [(False,)]
    for name, row in leases.items():
        insert = "INSERT INTO dref_lease (space, name, token, deadline, expiries) VALUES ('s', %s, %s, %s, %s)"
        database.sql(insert, name, *row)
    assert database.sql("SELECT dref_sweep(1)") == [(True,)]
    assert database.sql("SELECT dref_sweep(9)") == [(False,)]
    for table, names in (("dref_entry", entries), ("dref_lease", leases)):
        kept = {name for (name,) in database.sql(f"SELECT name FROM {table}")}  # noqa: S608
        assert kept == names.keys() - {"old 1", "old 2"}


def test_connections_of_a_burst_are_closed_when_nobody_uses_them(
    make_backend: MakeBackend, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(background, "TICK", 0.05)
    monkeypatch.setattr(pool, "IDLE", 0.2)
    backend = make_backend(POOL_SIZE=8)
    with ThreadPoolExecutor(16) as threads:
        list(threads.map(lambda number: backend.execute([Add(f"n{number}", 1, op=OP)]), range(100)))
    wait_until(lambda: database.sessions() <= 1, "all but one connection to be closed", PATIENCE)
    monkeypatch.setattr(pool, "KEEP", 0.2)
    backend.execute([Read("n1")])
    wait_until(lambda: database.sessions() == 0, "the connections to be closed", PATIENCE)
    assert backend.execute([Read("n1")])[0].data == 1


@pytest.mark.parametrize("is_away", [False, True])
def test_closed_back_end_leaves_no_thread(make_backend: MakeBackend, through: TcpProxy, is_away: bool) -> None:
    others = set(threading.enumerate())
    backend = make_backend(timeout=2)
    backend.execute([Add("n", 1, op=OP)], timeout=PATIENCE)
    if is_away:
        through.refuse()
        through.cut()
        backend.background.post([Notice("n", 2, 1, Patch.HINT)])
    backend.close()

    def is_over() -> bool:
        return not any(thread.name == "dref-postgres" for thread in threading.enumerate() if thread not in others)

    wait_until(is_over, "the thread to end", PATIENCE)
    if is_away:
        through.accept()
    assert backend.execute([Add("n", 1, op=b"another.")], timeout=PATIENCE)[0].data == 2


@pytest.fixture
def without_thread(make_backend, monkeypatch):
    """A backend whose background work runs only when the test asks for it."""
    monkeypatch.setattr(background, "start_thread", lambda *_: None)
    monkeypatch.setattr(background, "TAKES_PERIOD", FOR_EVER)
    monkeypatch.setattr(background, "SWEEP_PERIOD", 1e9)
    return make_backend()


def test_sweep_goes_on_until_the_backlog_is_gone(without_thread, database):
    backend, space = without_thread, without_thread.params.key_prefix
    database.sql(OLD_ROWS[1], space)
    backend.execute([Read("n")])
    backend.background._next_sweep = 0
    backend.background._round()
    assert rows(database, space) == 0


def test_sweep_of_rate_limits_goes_on_until_the_backlog_is_gone_and_then_ends(without_thread, database, monkeypatch):
    monkeypatch.setattr(background, "SWEEP_LIMIT", 7)
    backend, work = without_thread, without_thread.background
    for number in range(20):
        backend.execute([Take(f"key {number}", 1, (Window(1000, 5),))])
    alive = "SELECT FROM dref_entry WHERE space = %s AND deadline >= dref_now(NULL)"
    wait_until(lambda: not database.sql(alive, backend.params.key_prefix), "the rows to expire", PATIENCE)
    work._next_takes = 0
    wait_until(lambda: work._round() or not work.has_taken, "the sweep to end", PATIENCE)
    assert rows(database, backend.params.key_prefix) == 0


@pytest.mark.parametrize("sweep", ["_sweep", "_sweep_takes"])
def test_sweep_that_was_due_does_not_reconnect_a_closed_backend(without_thread, sweep):
    without_thread.execute([Read("n")])
    without_thread.close()
    getattr(without_thread.background, sweep)()
    assert without_thread.pool.is_empty()


@pytest.mark.parametrize(("posts", "notices", "size"), [(21, 1, 1), (1, 21, 4000)], ids=["queued", "unsent"])
async def test_too_many_notifications_are_announced_as_lost(without_thread, monkeypatch, posts, notices, size):
    monkeypatch.setattr(background, "MOST_NOTICES", 20)
    async with Listening(without_thread) as listening:
        await listening.feed.subscribe(["n"], [])
        for _ in range(posts):
            without_thread.background.post([Notice("n", 2, 1, Patch.FULL, bytes(size))] * notices)
        assert without_thread.background.flush(PATIENCE)
        await listening.ups(2)


def test_notification_is_sent_after_an_outage_without_another_call(through, backend, database, caplog, monkeypatch):
    monkeypatch.setattr(background, "TICK", 0.01)
    caplog.set_level("INFO", "dref_django")
    backend.execute([Read("n")])
    with psycopg.connect(database.url, autocommit=True) as other:
        other.execute(f"LISTEN {backend.channels.of_name('n')}")
        through.refuse()
        backend.background.post([Notice("n", 2, 1, Patch.HINT)])
        wait_until(lambda: caplog.text.count("notifications are delayed") > 2, "three attempts", PATIENCE)
        through.accept()
        assert list(other.notifies(timeout=PATIENCE, stop_after=1))


def test_flush_gives_up_while_the_thread_is_sending(backend):
    with backend.background._working:
        assert not backend.background.flush(0.01)
