"""Which idle connection the pool keeps, and which it trusts."""

import time
from types import SimpleNamespace

import pytest

from dref_django.backends.postgres import pool as module
from dref_django.backends.postgres.pool import IDLE, PostgresPool
from tests.support.patience import PATIENCE


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=time.monotonic(), monotonic=lambda: clock.now)
    monkeypatch.setattr(module, "time", clock)
    return clock


@pytest.fixture
def pool(backend, clock):
    """A pool whose maintenance runs only when the test asks for it."""
    pool = PostgresPool(backend.address, 1, PATIENCE, lambda: None)
    yield pool
    pool.close()


def test_reply_that_is_read_after_a_freeze_does_not_make_the_connection_fresh(through, pool, clock):
    place = pool.take(clock.now + PATIENCE)
    clock.now += IDLE + 1
    pool.give(place)
    assert pool.execute("SELECT 1", (), clock.now + PATIENCE) == [(1,)]
    assert through.accepted == 2


def test_keeping_alive_opens_no_connection(pool):
    pool.note_call()
    pool.keep_alive()
    assert pool.is_empty()


@pytest.mark.trial
@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
async def test_idle_process_keeps_no_connection_of_a_pooler(behind_pgbouncer, pool, clock, is_async):
    behind_pgbouncer(mode="session", size=1)
    pool.note_call()
    if is_async:
        await pool.aexecute("SELECT 1", (), clock.now + PATIENCE)
    else:
        pool.execute("SELECT 1", (), clock.now + PATIENCE)
    for _ in range(2):
        clock.now += IDLE * 0.6
        pool.keep_alive()
        pool.close_idle()
    assert pool.is_empty()
