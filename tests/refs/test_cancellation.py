"""A call that is cancelled at any of its suspensions does no lasting harm."""

import asyncio
import itertools
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from dref_django import Counter, lock, transaction
from dref_django.core.commands import Inspect
from dref_django.core.names import ref_lease
from dref_django.refs import ref, transactions
from tests.support.cancelling import ContendedIncrement, is_cancelled_at
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE


@pytest.fixture(params=["redis", "postgres", "raft"], autouse=True)  # calls on memory don't suspend
def backend(request, monkeypatch):
    monkeypatch.setattr(ref, "QUEUE_TTL", FOR_EVER)
    monkeypatch.setattr(transactions, "QUEUE_TTL", FOR_EVER)
    with installed(make(request.param, request)) as made:
        yield made


def losses(caplog):
    return [record.getMessage() for record in caplog.records if getattr(record, "dref_event", "") == "change_lost"]


async def cancelled_everywhere(call):
    """Cancels `call(name)` at its first suspension, then at its second, and so on. Yields each name afterwards.

    Each point is tried with one cancellation, and with another at every later suspension, as anyio does it.
    Meanwhile, a seeded number of other calls must get their own replies.
    """
    rng = random.Random(1)
    await call("warm")
    for first in itertools.count(1):
        outcomes = []
        for count in (1, 1000):
            name = f"call-{first}-{count}"
            amounts = rng.sample(range(1000, 2000), rng.choice([0, 0, 3]))
            others = asyncio.gather(*(Counter(f"{name}-{amount}").aincrement(amount) for amount in amounts))
            outcomes.append(await is_cancelled_at(call(name), range(first, first + count).__contains__))
            assert await others == amounts
            yield name
        if not any(outcomes):
            return


async def test_increment_is_applied_at_most_once():
    async for name in cancelled_everywhere(lambda name: Counter(name).aincrement()):
        assert await Counter(name).aincrement(10) in (10, 11)


async def test_lock_that_was_entered_is_released():
    entered = set()

    async def work(name):
        async with lock(name, ttl=FOR_EVER):
            entered.add(name)
            await Counter(name).aincrement()

    async for name in cancelled_everywhere(work):
        if name in entered:  # before that, a release can overtake its grant, which then has to expire
            async with lock(name, timeout=PATIENCE):
                pass
        assert await Counter(name).aget() in (0, 1)


@pytest.mark.parametrize("method", ["update", "transact"])
async def test_contended_change_stalls_no_other_writer(method, caplog):
    calls = {}

    def change(name):
        calls[name] = ContendedIncrement(Counter(name))
        return getattr(calls[name], method)()

    async for name in cancelled_everywhere(change):
        if calls[name].got_lease:
            async with Counter(name).aedit(timeout=PATIENCE):
                pass
        assert await Counter(name).aget() % 100 in (0, 1)
    assert not losses(caplog)


def ship_later(name):
    for _ in range(2):
        Counter(f"{name}-shipped").on_commit().increment(7777)


async def sell(name):
    async with transaction():
        await Counter(name).aincrement()
        ship_later(name)


async def sell_contended(name):
    await ContendedIncrement(Counter(name), lambda: ship_later(name)).transact()


@pytest.mark.parametrize("sale", [sell, sell_contended])
async def test_transaction_commits_with_all_its_later_changes_or_not_at_all(sale, caplog):
    async def until_threads_end(name):
        try:
            await sale(name)
        finally:
            threads.submit(int).result(PATIENCE)

    with ThreadPoolExecutor(1) as threads:
        asyncio.get_running_loop().set_default_executor(threads)
        async for name in cancelled_everywhere(until_threads_end):
            sold = await Counter(name).aget() % 100
            assert await Counter(f"{name}-shipped").aget() == sold * 2 * 7777
    assert not losses(caplog)


async def test_transaction_that_is_cancelled_in_its_body_logs_nothing(caplog):
    @transaction
    async def work():
        ship_later("a")
        await asyncio.Event().wait()

    assert await is_cancelled_at(work(), lambda _: True)
    assert not losses(caplog)


@pytest.mark.parametrize("method", ["update", "transact"])
async def test_change_in_a_handler_of_a_cancellation_releases_its_lease_before_it_returns(backend, method, monkeypatch):
    # The renewal thread would often be fast enough to hide a release that was left to it.
    monkeypatch.setattr("dref_django.locks.leases.renewal.LeaseRenewer.release_soon", lambda *args: None)
    change = ContendedIncrement(Counter("a"))

    async def work():
        try:
            await asyncio.Event().wait()
        finally:
            await getattr(change, method)()

    assert await is_cancelled_at(work(), lambda number: number == 1)
    assert change.got_lease
    (reply,) = await backend.aexecute([Inspect(ref_lease("a"))])
    assert reply.lease is None
