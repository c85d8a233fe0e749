"""Tasks that run side by side in one `transaction()`."""

import asyncio
from contextlib import suppress

import pytest

from dref_django import Conflict, Counter, DRef, DRefError, transaction
from dref_django.refs import unit_of_work
from tests.support.patience import PATIENCE

pytestmark = pytest.mark.usefixtures("any_backend")


async def around(first, meanwhile, *, fails=True):
    """Runs `first` in an inner block that ends only after `meanwhile` has run in another task."""
    changed, may_end = asyncio.Event(), asyncio.Event()

    async def block():
        with suppress(ZeroDivisionError):
            async with transaction():
                await first()
                changed.set()
                await may_end.wait()
                if fails:
                    raise ZeroDivisionError

    task = asyncio.create_task(block())
    await changed.wait()
    try:
        return await meanwhile()
    finally:
        may_end.set()
        await task


def in_a_block(function):
    @transaction
    async def call():
        return await function()

    return call


@pytest.mark.parametrize("wrap", [in_a_block, lambda function: function], ids=["block", "bare"])
async def test_failed_block_keeps_the_write_of_its_sibling(wrap):
    ink, pens = Counter("ink", default=1), Counter("pens", default=5)
    async with transaction():
        await pens.adecrement()
        assert await around(ink.adecrement, wrap(pens.adecrement)) == 3
    assert (await ink.aget(), await pens.aget()) == (1, 3)


async def test_sibling_that_replaced_the_value_keeps_it():
    text = DRef("text", "")

    async def replace():
        await text.aset("b")
        await text.aupdate(lambda old: old + "c")

    async with transaction():
        await around(lambda: text.aset("a"), replace)
    assert await text.aget() == "bc"


async def test_blocks_that_succeed_count_on_each_other():
    pens = Counter("pens", default=5)
    async with transaction():
        assert await around(pens.adecrement, in_a_block(pens.adecrement), fails=False) == 3
    assert await pens.aget() == 3


@pytest.mark.parametrize("change", ["increment", "set"])
@pytest.mark.parametrize("use", ["aget", "aincrement"])
async def test_sibling_that_used_an_undone_value_fails_the_transaction(change, use):
    tickets, other = Counter("tickets"), Counter("other")

    @transaction
    async def order():
        await other.aincrement()
        await around(tickets.aincrement if change == "increment" else lambda: tickets.aset(7), getattr(tickets, use))

    with pytest.raises(DRefError, match=r"'tickets'.*another task.*Nothing was written"):
        await order()
    assert (await tickets.aget(), await other.aget()) == (0, 0)


async def test_two_failed_blocks_on_one_ref_leave_the_rest():
    pens, sold = Counter("pens"), Counter("sold")
    both = asyncio.Barrier(2)

    @transaction
    async def reserve():
        await pens.adecrement()
        await both.wait()
        raise ValueError("sold out")

    async with transaction():
        await sold.aincrement()
        await asyncio.gather(reserve(), reserve(), return_exceptions=True)
    assert (await pens.aget(), await sold.aget()) == (0, 1)


async def test_task_of_a_failed_block_is_refused():
    pens = Counter("pens")
    async with transaction():
        with suppress(ZeroDivisionError):
            async with transaction():
                late = asyncio.create_task(pens.aincrement())
                raise ZeroDivisionError
        with pytest.raises(DRefError, match="after the transaction has ended"):
            await late
    assert await pens.aget() == 0


def contested(conflicts, attempts=20, also=None):
    """A function whose first runs meet a conflict in a TaskGroup, and its list of runs."""
    stock, runs = Counter("stock"), []

    async def read_another():
        try:
            await Counter("price").aget()
        finally:
            if also is not None:
                raise also

    @transaction(attempts=attempts)
    async def sell():
        runs.append(await stock.aincrement())
        if len(runs) <= conflicts:
            with unit_of_work.outside():
                await stock.aincrement(10)
        async with asyncio.TaskGroup() as group:
            group.create_task(read_another())

    return sell, runs


async def test_conflict_in_a_task_group_is_retried():
    sell, runs = contested(conflicts=2)
    await sell()
    assert (runs, await Counter("stock").aget()) == ([1, 11, 21], 21)


async def test_last_conflict_in_a_task_group_is_raised_as_conflict():
    sell, runs = contested(conflicts=2, attempts=2)
    with pytest.raises(Conflict):
        await sell()
    assert len(runs) == 2


async def test_another_error_in_a_task_group_is_not_retried():
    sell, runs = contested(conflicts=1, also=KeyError("price"))
    with pytest.RaisesGroup(KeyError):
        await sell()
    assert len(runs) == 1


@pytest.mark.parametrize("change", ["bare", "block", "on_commit"])
async def test_half_of_a_block_that_still_runs_is_not_written(change):
    source, target, fees = Counter("source", default=100), Counter("target"), Counter("fees")
    halfway, over = asyncio.Event(), asyncio.Event()

    @transaction
    async def move():
        if change == "on_commit":
            source.on_commit().decrement()
        else:
            await (in_a_block(source.adecrement) if change == "block" else source.adecrement)()
        halfway.set()
        await over.wait()
        await target.aincrement()

    task = asyncio.Future()

    async def leave_early():
        nonlocal task
        async with transaction():
            await fees.aincrement()
            task = asyncio.create_task(move())
            await halfway.wait()

    with pytest.raises(DRefError, match="changed 'source' and is still running"):
        await leave_early()
    over.set()
    with pytest.raises(DRefError, match="after the transaction has ended"):
        await task
    assert (await source.aget(), await target.aget(), await fees.aget()) == (100, 0, 0)


async def test_running_block_that_has_changed_nothing_does_not_stop_the_commit():
    pens = Counter("pens")
    has_read, over = asyncio.Event(), asyncio.Event()

    @transaction
    async def look():
        await pens.aget()
        has_read.set()
        await over.wait()

    async with transaction():
        task = asyncio.create_task(look())
        await has_read.wait()
        await in_a_block(pens.aincrement)()
    over.set()
    await task
    assert await pens.aget() == 1


async def test_change_whose_read_is_under_way_at_the_end_is_refused(any_backend, monkeypatch):
    pens = Counter("pens")
    reading, over = asyncio.Event(), asyncio.Event()
    execute = any_backend.aexecute

    async def slowly(commands):
        reading.set()
        await over.wait()
        return await execute(commands)

    monkeypatch.setattr(any_backend, "aexecute", slowly)
    async with transaction():
        task = asyncio.create_task(pens.aincrement())
        await asyncio.wait_for(reading.wait(), PATIENCE)
    over.set()
    with pytest.raises(DRefError, match="after the transaction has ended"):
        await task
