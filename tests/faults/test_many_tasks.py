"""Many tasks, on several event loops and beside threads, share a few connections to PostgreSQL."""

import asyncio
import random
from collections import Counter as Tally
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from dref_django import Counter, DRef, OutcomeUnknown, lock
from tests.faults.linearizability import Recorder, Ref, check
from tests.support.bounded_calls import aadd_within
from tests.support.crowd import play
from tests.support.patience import FOR_EVER, PATIENCE

TASKS = 50
NAMES = [f"name-{number}" for number in range(12)]


async def aplay(recorder, client, using, before_step):
    dice = random.Random(client)
    for _ in range(6):
        name, number, other = dice.choice(NAMES), dice.randrange(5), dice.randrange(5)
        ref = DRef(name, None, type=int | None, using=using)
        op, args, do = dice.choice(
            [
                ("read", (), ref.aget),
                ("write", (number,), ref.aset),
                ("cas", (number, other), ref.acompare_and_set),
                ("add", (number,), Counter(name, using=using).aincrement),
                ("add_within", (number - 2, other), partial(aadd_within, Counter(name, using=using))),
            ]
        )
        before_step(dice)
        try:
            with recorder.call(client, op, args, key=name) as call:
                call.result = await do(*args)
        except OutcomeUnknown:
            pass  # the history says so


@pytest.mark.parametrize("cuts", [0, 0.02], ids=["healthy", "connections are cut"])
def test_history_of_tasks_and_threads_is_linearizable(postgres_lab, cuts):
    recorder = Recorder()

    def sometimes_cut(dice):
        if dice.random() < cuts:
            postgres_lab.proxy.cut()

    async def crowd(loop):
        await asyncio.gather(*(aplay(recorder, f"{loop}.{task}", alias, sometimes_cut) for task in range(TASKS // 2)))

    with postgres_lab.here() as alias, ThreadPoolExecutor(3) as threads:
        works = [threads.submit(asyncio.run, crowd(loop)) for loop in "ab"]
        if not cuts:
            works.append(threads.submit(play, recorder, "thread", NAMES, 30, "seed", alias))
        for work in works:
            work.result(2 * PATIENCE)
    history = recorder.history()
    assert sum(operation.returned is not None for operation in history) > 5 * TASKS
    result = check(Ref(), history)
    assert result.ok, result.explanation


async def test_lost_reply_leaves_only_its_own_call_in_doubt(postgres_lab):
    async def increment():
        try:
            await counter.aincrement()
        except OutcomeUnknown:
            return "unknown"
        return "acknowledged"

    with postgres_lab.here() as alias:
        counter = Counter("counted", using=alias)
        await counter.aincrement()
        postgres_lab.finish_background_work(alias)
        lost = postgres_lab.proxy.drop_replies(b"counted")
        outcomes = Tally(await asyncio.gather(*(increment() for _ in range(TASKS))))
        assert lost.is_set()
        assert outcomes["unknown"] <= 1
        assert await counter.aget() == 1 + TASKS


async def test_lock_has_one_holder_among_tasks_of_which_some_are_cancelled(postgres_lab):
    inside, tokens = [], []

    async def hold(number):
        async with lock("till", ttl=FOR_EVER, timeout=PATIENCE, using=alias) as held:
            inside.append(number)
            tokens.append(held.token)
            try:
                tasks[-1 - number].cancel()
                await Counter("counted", using=alias).aincrement()
                assert inside == [number]
            finally:
                inside.remove(number)

    with postgres_lab.here(options=postgres_lab.small_pool) as alias:
        tasks = [asyncio.ensure_future(hold(number)) for number in range(TASKS)]
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        assert {type(outcome) for outcome in outcomes} == {type(None), asyncio.CancelledError}
        assert await Counter("counted", using=alias).aget() == outcomes.count(None) == TASKS // 2
    assert tokens == sorted(set(tokens))
