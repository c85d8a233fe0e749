"""What no caller waits for: old rows and idle connections go away by themselves."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from dref_django.backends.postgres import background, pool
from dref_django.core.commands import RETENTION, Acquire, Add, Notice, Patch, Read
from tests.backends.postgres.conftest import OP, Database, MakeBackend
from tests.support.patience import PATIENCE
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
