"""Cancels a coroutine at a chosen await point."""

import asyncio
from collections.abc import Coroutine, Generator
from typing import Any

MOST_STEPS = 100
"""More suspensions than any operation here makes."""


class CancelledAt:
    """Awaits a coroutine; its task is cancelled at the `step`-th suspension: while that waits, or `late`, when what it
    waits for has come but was not looked at yet."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], step: int, *, late: bool) -> None:
        self._coroutine = coroutine
        self._left = step
        self._late = late
        self.reached = False

    def __await__(self) -> Generator[Any, Any, Any]:
        resume, value = self._coroutine.send, None
        while True:
            try:
                waiting = resume(value)
            except StopIteration as stop:
                return stop.value
            if self._left == 0:
                self._cancel(waiting)
            self._left -= 1
            try:
                value = yield waiting
                resume = self._coroutine.send
            except BaseException as error:
                resume, value = self._coroutine.throw, error

    def _cancel(self, waiting: asyncio.Future[Any] | None) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.reached = True
        if self._late and waiting is not None:
            waiting.add_done_callback(lambda _: task.cancel())
        else:
            asyncio.get_running_loop().call_soon(task.cancel)


async def cancelled_at(coroutine: Coroutine[Any, Any, Any], step: int, late: bool) -> bool:
    """Whether the coroutine has so many suspensions."""
    awaitable = CancelledAt(coroutine, step, late=late)

    async def run() -> None:
        await awaitable

    task = asyncio.create_task(run())
    await asyncio.wait([task])
    if awaitable.reached:
        # A cancellation that came with the last step's result may find the work done.
        assert task.cancelled() or task.exception() is None
    else:
        task.result()
    return awaitable.reached
