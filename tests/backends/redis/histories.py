"""Many tasks use refs while faults strike, and their history must be linearizable."""

import asyncio
import contextlib
import random

from dref_django import Counter
from dref_django.exceptions import OutcomeUnknown, Unavailable
from tests.faults.linearizability import Recorder, Ref, check
from tests.support.bounded_calls import aadd_within
from tests.support.listening import until


async def assert_linearizable(names, faults, tasks=50):
    """Calls each of `faults` in a thread, with calls of the tasks before, during and after it."""
    recorder, is_over, done = Recorder(), False, 0

    async def one_call(client, chance):
        counter = Counter(chance.choice(names))
        op = chance.choice(["add", "add", "add_within", "read", "write"])
        arguments = () if op == "read" else (chance.randrange(1, 10**9),)
        if op == "add_within":
            arguments = (-arguments[0], 1)  # a read cannot tell 0 from an absent value
        with recorder.call(client, op, arguments, key=counter.name) as call:
            if op == "add":
                call.result = await counter.aincrement(*arguments)
            elif op == "add_within":
                call.result = await aadd_within(counter, *arguments)
            elif op == "read":
                call.result = await counter.aget() or None
            else:
                await counter.aset(*arguments)

    async def work(client):
        nonlocal done
        chance = random.Random(client)
        while not is_over:
            call = asyncio.ensure_future(one_call(client, chance))
            if chance.random() < 0.01:
                for _ in range(chance.randrange(1, 5)):
                    await asyncio.sleep(0)
                call.cancel()
            await asyncio.wait([call])
            with contextlib.suppress(OutcomeUnknown, Unavailable, asyncio.CancelledError):
                call.result()
                done += 1

    async def progress():
        goal = done + 4 * tasks
        await until(lambda: done >= goal)

    working = asyncio.gather(*(work(client) for client in range(tasks)))
    try:
        for fault in faults:
            await progress()
            await asyncio.to_thread(fault)
        await progress()
    finally:
        is_over = True
        await working
    result = check(Ref(), recorder.history())
    assert result.ok, result.explanation
