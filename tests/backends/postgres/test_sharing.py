"""Threads and tasks use the same connections."""

import asyncio
import time

import pytest

from dref_django import Flag
from dref_django.backends.postgres import pool
from dref_django.core.commands import Add, Read
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until


@pytest.fixture(autouse=True)
def patient_pool(monkeypatch):
    """A slow machine must neither open nor close a connection."""
    for limit in ("STUCK", "SILENT", "IDLE"):
        monkeypatch.setattr(pool, limit, FOR_EVER)


def test_thread_and_event_loops_take_turns_on_one_connection(make_backend, through):
    backend = make_backend(POOL_SIZE=1)
    for number in range(1, 10, 2):
        assert backend.execute([Add("n", 1)])[0].data == number
        assert asyncio.run(backend.aexecute([Add("n", 1)]))[0].data == number + 1
    assert through.accepted == 1


async def test_many_tasks_and_the_notifier_keep_their_connections(make_backend, through):
    backend = make_backend(POOL_SIZE=2)
    for _ in range(5):
        await asyncio.gather(*(backend.aexecute([Add(f"n{task}", 1)]) for task in range(50)))
        assert await asyncio.to_thread(backend.background.flush, PATIENCE)
    replies = await backend.aexecute([Read(f"n{task}") for task in range(50)])
    assert [reply.data for reply in replies] == [5] * 50
    assert through.accepted <= 2


async def test_call_that_blocks_a_loop_does_not_wait_for_its_tasks(make_backend, database, monkeypatch):
    """As the first `peek()` of a name does. The tasks cannot give their connections back meanwhile."""
    monkeypatch.setattr(pool, "OVERTAKING", 0)
    backend, deadline = make_backend(POOL_SIZE=1), time.monotonic() + FOR_EVER
    taken = [await backend.pool.atake(deadline, reserve=1) for _ in range(2)]
    queued = asyncio.ensure_future(backend.aexecute([Read("n")]))
    await asyncio.sleep(0)
    assert backend.execute([Read("n")])[0].data is None
    wait_until(lambda: database.sessions() == 2, "the extra connection to close", PATIENCE)
    for place in taken:
        backend.pool.give(place)
    assert backend.execute([Read("n")])[0].data is None
    await queued


async def test_first_peek_on_a_loop_gets_the_value_while_its_tasks_hold_all_connections(make_backend, monkeypatch):
    monkeypatch.setattr("dref_django.refs.base.LONGEST_BLOCK", PATIENCE)
    with installed(make_backend(POOL_SIZE=1)) as backend:
        await Flag("sale").aset(True)
        taken = [await backend.pool.atake(time.monotonic() + PATIENCE, reserve=1) for _ in range(2)]
        queued = asyncio.ensure_future(backend.aexecute([Read("n")]))
        await asyncio.sleep(0)
        assert Flag("sale").peek() is True
        for place in taken:
            backend.pool.give(place)
        await queued
