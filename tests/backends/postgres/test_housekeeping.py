"""The backend's own background statements do not make a lone caller open a connection."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from types import SimpleNamespace

import psycopg
import pytest

from dref_django.backends.base import PoolBusy
from dref_django.backends.housekeeping import this_thread
from dref_django.backends.postgres import connect_backoff
from dref_django.backends.postgres import pool as module
from dref_django.backends.postgres.pool import PostgresPool
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until


@pytest.fixture
def pool(backend, monkeypatch):
    """A pool whose maintenance runs only when the test asks for it."""
    for name in ("HOUSEKEEPING_WAIT", "STUCK", "SILENT"):
        monkeypatch.setattr(module, name, PATIENCE)
    monkeypatch.setattr(module, "IDLE", FOR_EVER)
    monkeypatch.setattr(module, "USAGE_CHECK_INTERVAL", 0)
    monkeypatch.setattr(module, "LOW_USAGE", 1)
    monkeypatch.setattr(module, "HIGH_USAGE", 2)
    pool = PostgresPool(backend.address, 4, PATIENCE, lambda: None)
    yield pool
    pool.close()


def take(pool, reserve=0):
    return pool.take(time.monotonic() + PATIENCE, reserve=reserve)


def atake(pool, reserve=0):
    return asyncio.run(pool.atake(time.monotonic() + PATIENCE, reserve=reserve))


def as_housekeeping(function, *args):
    this_thread.is_housekeeping = True
    try:
        return function(*args)
    finally:
        this_thread.is_housekeeping = False


def call_during_housekeeping(pool, call=take, reserve=0):
    """Returns whether the caller has waited for the same connection."""
    busy = as_housekeeping(take, pool)
    with ThreadPoolExecutor() as threads:
        caller = threads.submit(call, pool, reserve)
        wait_until(lambda: pool._queue or caller.done(), "the caller", PATIENCE)
        pool.give(busy)
    pool.give(caller.result())
    return caller.result() is busy


@pytest.mark.parametrize("call", [take, atake])
def test_lock_waits_for_a_background_statement_instead_of_connecting(pool, call):
    assert call_during_housekeeping(pool, call, reserve=1)


def test_lock_connects_if_the_background_statement_hangs(pool, monkeypatch):
    monkeypatch.setattr(module, "HOUSEKEEPING_WAIT", 0.01)
    busy = as_housekeeping(take, pool)
    pool.give(take(pool, reserve=1))
    pool.give(busy)
    assert len(pool._idle) == 2


def test_lock_with_a_very_short_timeout_does_not_wait(pool, monkeypatch):
    monkeypatch.setattr(module, "RECHECK", PATIENCE)
    assert not call_during_housekeeping(pool, reserve=1)


def test_lock_does_not_wait_for_another_caller(pool):
    pool.give(as_housekeeping(take, pool))
    busy = take(pool)
    pool.give(take(pool, reserve=1))
    pool.give(busy)
    assert len(pool._idle) == 2


@pytest.mark.parametrize(("size", "low_usage", "expected"), [(4, 1, 2), (2, 1, 2), (1, 1, 1), (4, 0, 1)])
def test_repeated_waits_open_a_connection_in_the_background_if_there_is_room(
    pool, monkeypatch, size, low_usage, expected
):
    pool.size = size
    monkeypatch.setattr(module, "FEW_COLLISIONS", 0)
    monkeypatch.setattr(module, "LOW_USAGE", low_usage)
    for connections in (1, expected):
        assert call_during_housekeeping(pool)
        as_housekeeping(pool.adapt)
        assert len(pool._idle) == connections


def test_refused_second_connection_is_not_tried_again_at_once(through, pool, monkeypatch):
    monkeypatch.setattr(module, "FEW_COLLISIONS", 0)
    pool.give(take(pool))
    through.drop_requests(b"application_name")
    for _ in range(4):
        assert call_during_housekeeping(pool)
        as_housekeeping(pool.adapt)
    assert (through.accepted, len(pool._idle)) == (2, 1)


@pytest.mark.parametrize(("pause", "is_short"), [(0, True), (FOR_EVER, False)])
def test_only_many_collisions_without_a_pause_count_as_a_shortage(pool, pause, is_short):
    for _ in range(module.FEW_COLLISIONS):
        assert call_during_housekeeping(pool)
        pool._collided_at -= pause
    assert pool._is_short == is_short


def test_callers_that_wait_for_each_other_grow_the_pool_at_once(pool):
    busy = take(pool)
    with pytest.raises(PoolBusy):
        pool.take(time.monotonic())
    pool.give(busy)
    as_housekeeping(pool.adapt)
    for place in [take(pool), take(pool)]:
        pool.give(place)
    assert len(pool._idle) == 2


def test_pool_grows_by_one_and_gives_its_connections_back_to_a_full_server(pool, monkeypatch):
    for limit, high_usage in ((1, 2), (2, 0)):
        places = [take(pool) for _ in range(limit)]
        with pytest.raises(PoolBusy):
            pool.take(time.monotonic())
        for place in places:
            pool.give(place)
        monkeypatch.setattr(module, "HIGH_USAGE", high_usage)
        as_housekeeping(pool.adapt)
    assert all(place.connection.closed for place in places)


@pytest.mark.parametrize("is_long", [False, True])
def test_only_a_long_wait_for_a_row_makes_room_for_another_connection(pool, database, is_long):
    attempts = SimpleNamespace(is_long=is_long, limited=lambda *statement: statement)
    deadline = time.monotonic() + PATIENCE
    with ThreadPoolExecutor() as threads, psycopg.connect(database.url) as other:
        other.execute("SELECT pg_advisory_xact_lock(1)")
        threads.submit(pool.execute, "SELECT pg_advisory_xact_lock(1)", (), deadline, attempts=attempts)
        wait_until(lambda: database.sql("SELECT FROM pg_locks WHERE NOT granted"), "the statement to wait", PATIENCE)
        with nullcontext() if is_long else pytest.raises(PoolBusy):
            pool.give(pool.take(deadline if is_long else 0))


def test_stuck_pool_grows_without_asking_the_server_but_not_beyond_its_size(pool, monkeypatch):
    for name, seconds in {"STUCK": 0.01, "RECHECK": 0.01, "SILENT": FOR_EVER}.items():
        monkeypatch.setattr(module, name, seconds)
    places = [take(pool) for _ in range(pool.size)]
    monkeypatch.setattr(module, "RECHECK", FOR_EVER)  # the deadline alone must end the wait
    with pytest.raises(PoolBusy, match="all 4 connections"):
        pool.take(time.monotonic() + 0.05)
    for place in places:
        pool.give(place)


@pytest.mark.parametrize(
    ("error", "young", "kept"),
    [
        ("lock_not_available", 0, 2),
        ("insufficient_privilege", 0, 1),
        ("invalid_sql_statement_name", FOR_EVER, 1),
        ("read_only_sql_transaction", 0, 0),
    ],
)
def test_failure_closes_the_connections_on_which_it_would_repeat(pool, monkeypatch, error, young, kept):
    monkeypatch.setattr(connect_backoff, "YOUNG", young)
    places = [take(pool), take(pool, reserve=1)]
    for place in places:
        pool.give(place)
    with pytest.raises(psycopg.Error, match=error):
        pool.execute(f"DO $$ BEGIN RAISE {error}; END $$", (), time.monotonic() + PATIENCE)
    assert sum(not place.connection.closed for place in places) == kept


def test_oldest_connection_is_kept_for_its_prepared_statements(pool):
    oldest = take(pool)
    newest = take(pool, reserve=1)
    pool._closed_at -= module.IDLE
    for place in (oldest, newest):
        pool.give(place)
        place.used -= module.IDLE / 2
    pool.note_call()
    pool.adapt()
    pool.keep_alive()
    pool.close_idle(module.IDLE / 2)
    assert pool._idle == [oldest]


def test_notifications_count_as_housekeeping(backend):
    backend.pool.give(take(backend.pool))
    (place,) = backend.pool._places
    assert not place.is_housekeeping
    backend.background._overflowed = True
    backend.background.wake()
    wait_until(lambda: place.is_housekeeping, "the notification", PATIENCE)
