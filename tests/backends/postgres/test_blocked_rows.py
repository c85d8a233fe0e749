"""Changes that wait for a locked row take turns, and only one of them waits long on the server."""

from types import SimpleNamespace

import pytest
from psycopg.errors import LockNotAvailable

from dref_django.backends.postgres import blocked_rows
from dref_django.backends.postgres.blocked_rows import BlockedRows, StatementAttempts
from dref_django.core.commands import Add, Write
from tests.backends.postgres.concurrent_calls import add, holding, start, values
from tests.support.listening import until
from tests.support.patience import FOR_EVER, PATIENCE

FIRST, LONG, NO_WAIT = 250, 900, 1


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(blocked_rows, "time", clock)
    return clock


def changes(names, *, pool_size=4, deadline=60):
    rows = BlockedRows(SimpleNamespace(size=pool_size), 60)
    return [StatementAttempts(rows, [Add(name, 1)], deadline) for name in names]


def lock_timeout(change):
    return change.limited("", ())[1][-1]


def retries_at_once(change):
    return next(change.pauses(LockNotAvailable()), None) is None


def test_one_change_per_row_retries_and_one_of_all_waits_long(clock):
    first, second, other = changes("aab")
    assert lock_timeout(first) == FIRST
    assert [retries_at_once(first), retries_at_once(second)] == [True, False]
    assert [lock_timeout(each) for each in (second, first, other)] == [NO_WAIT, LONG, FIRST]
    assert not retries_at_once(second)
    assert retries_at_once(other)
    assert lock_timeout(other) == NO_WAIT
    assert not retries_at_once(other), "it would poll the server without a pause"
    assert retries_at_once(first)
    assert lock_timeout(first) == LONG
    first.succeed()
    assert lock_timeout(second) == FIRST


@pytest.mark.parametrize(("limits", "expected"), [({"pool_size": 1}, NO_WAIT), ({"deadline": 1.5}, 500)])
def test_long_wait_takes_neither_the_only_connection_nor_all_the_time(clock, limits, expected):
    (change,) = changes("a", **limits)
    assert retries_at_once(change)
    assert lock_timeout(change) == expected


def test_change_gives_up_before_its_own_deadline(clock):
    (change,) = changes("a", deadline=1)
    clock.now = 0.99
    with pytest.raises(LockNotAvailable):
        retries_at_once(change)


async def test_task_that_waits_for_a_row_gives_its_connection_back(make_backend, database):
    backend = make_backend(timeout=FOR_EVER, POOL_SIZE=1)
    await backend.aexecute([Write("n", 0)])
    async with holding(database, "SELECT FROM dref_entry WHERE name = 'n' FOR UPDATE"):
        blocked = start(backend, [add("n")])
        await until(lambda: database.sql("SELECT FROM pg_locks WHERE NOT granted"))
        assert (await backend.aexecute([add("other")], timeout=PATIENCE))[0].data == 100
    assert await values(blocked) == [100]
