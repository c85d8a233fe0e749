"""Callers that wait for a connection of the pool."""

import asyncio
import time

import pytest

from dref_django.backends.base import PoolBusy
from dref_django.backends.postgres import pool
from dref_django.core import event_loop
from dref_django.core.commands import Read
from dref_django.exceptions import Unavailable
from tests.support.patience import FOR_EVER, PATIENCE


class CountingLoop(asyncio.SelectorEventLoop):
    timers = 0

    def call_at(self, *args, **options):
        self.timers += 1
        return super().call_at(*args, **options)


def test_a_long_queue_wakes_up_about_once_per_waiter(make_backend, monkeypatch):
    monkeypatch.setattr(pool, "RECHECK", 0.02)
    backend, tasks, rounds = make_backend(POOL_SIZE=1), 500, 10

    async def main():
        loop, place = asyncio.get_running_loop(), await backend.pool.atake(time.monotonic() + PATIENCE)
        reads = asyncio.gather(*(backend.aexecute([Read("n")], timeout=PATIENCE) for _ in range(tasks)))
        began = time.monotonic()
        for _ in range(rounds):
            await asyncio.sleep(pool.RECHECK)
        timers, periods = loop.timers, (time.monotonic() - began) / pool.RECHECK
        backend.pool.give(place)
        assert len(await reads) == tasks
        assert timers < tasks + 10 * periods  # 1 + 1/2 + ... + 1/500 waiters wake up per period

    with asyncio.Runner(loop_factory=CountingLoop) as runner:
        runner.run(main())


def test_a_busy_pool_does_not_blame_the_server(make_backend):
    backend = make_backend(POOL_SIZE=1)
    place = backend.pool.take(time.monotonic() + PATIENCE)
    with pytest.raises(Unavailable, match=r"in use \(OPTIONS\['POOL_SIZE'\]\). Nothing was changed") as raised:
        backend.execute([Read("n")], timeout=0.05)
    assert "cannot be reached" not in str(raised.value)
    backend.pool.give(place)


def test_connection_that_was_idle_for_too_long_is_not_lent_again(make_backend):
    """In a frozen process, no background thread closes it before the next call."""
    backend = make_backend(POOL_SIZE=1)
    with backend.background._working:
        place = backend.pool.take(time.monotonic() + PATIENCE)
        old = place.connection
        backend.pool.give(place)
        place.used -= pool.IDLE
        place = backend.pool.take(time.monotonic() + PATIENCE)
        new = place.connection
        backend.pool.give(place)
    assert new is not old


async def test_call_that_blocks_a_loop_does_not_wait_for_the_tasks_of_that_loop(backend):
    single, deadline = pool.PostgresPool(backend.address, 1, PATIENCE, lambda: None), time.monotonic() + PATIENCE
    places = [await single.atake(deadline), single.take(deadline), single.take(deadline)]
    for place in places[:2]:
        single.give(place)
    assert [place.connection.closed for place in places] == [True, False, False], "it keeps one beyond its size"
    single.close()
    single.give(places[2])
    assert single.is_empty()


async def test_only_the_background_loop_gets_one_more_connection_from_a_stalled_pool(make_backend):
    """It renews the leases, while the tasks of a blocked loop may hold the whole pool."""
    single = make_backend(POOL_SIZE=1).pool
    busy = await single.atake(time.monotonic() + PATIENCE)
    with pytest.raises(PoolBusy):
        await single.atake(time.monotonic() + 2 * pool.STANDSTILL)
    extra = event_loop.submit(single.atake(time.monotonic() + FOR_EVER)).result(PATIENCE)
    with pytest.raises(PoolBusy):
        event_loop.submit(single.atake(time.monotonic() + 2 * pool.STANDSTILL)).result(PATIENCE)
    for place in (busy, extra):
        single.give(place)
