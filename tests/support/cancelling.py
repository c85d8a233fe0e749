"""Cancels async calls at chosen points, without a clock."""

import asyncio
import itertools
import types
from contextvars import Context

from dref_django import transaction
from dref_django.refs.ref import QUEUE_AFTER
from tests.support.patience import PATIENCE


async def is_cancelled_at(coroutine, is_due):
    """Runs a coroutine in a task, and cancels it at each suspension for which `is_due(number)` is true.

    The first suspension has the number 1. Returns False if the coroutine has returned instead.
    """

    @types.coroutine
    def steps():
        resume = coroutine.send
        value = None
        for number in itertools.count(1):
            try:
                awaited = resume(value)
            except StopIteration:
                return
            if is_due(number):
                task.cancel()
            try:
                value = yield awaited
                resume = coroutine.send
            except BaseException as error:
                value = error
                resume = coroutine.throw

    async def run():
        await steps()

    task = asyncio.create_task(run())
    await asyncio.wait([task], timeout=PATIENCE)
    assert task.done(), "the call has not ended"
    if task.cancelled():
        return True
    task.result()
    assert not task.cancelling(), "the call has swallowed its cancellation"
    return False


class ContendedIncrement:
    """Adds 1 to a counter. A rival adds 100 during each attempt, until the call has taken the ref's lease."""

    def __init__(self, counter, with_lease=lambda: None):
        self._counter = counter
        self._with_lease = with_lease
        self._conflicts = 0
        self.got_lease = False

    async def update(self):
        await self._counter.aupdate(self._attempt)

    @transaction
    async def transact(self):
        value = await self._counter.aget()
        await self._counter.aset(await self._attempt(value))

    async def _attempt(self, value):
        if self._conflicts < QUEUE_AFTER:
            self._conflicts += 1
            await asyncio.create_task(self._counter.aincrement(100), context=Context())  # outside the transaction
        else:
            self.got_lease = True
            self._with_lease()
        return value + 1
