"""Brings answers from the raft thread to the tasks that await them, with one wake-up and one timer per event loop.

`asyncio.wrap_future` and `asyncio.timeout` cost a wake-up and a timer per call, which is a third of the processor time
of a write when many are under way.
"""

import asyncio
import math
from collections import deque
from contextlib import suppress
from contextvars import Context
from typing import Final
from weakref import WeakValueDictionary

RESOLUTION: Final = 0.01
"""Minimum seconds between two searches for overdue calls."""


class Awaited:
    """The future result of one request to a Raft node. Made and awaited on the caller's loop, set from any thread."""

    __slots__ = ("_is_set", "_waiters", "future")

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        waiters = _by_loop.get(id(loop))
        if waiters is None:
            waiters = _by_loop[id(loop)] = _Waiters(loop)
        self._waiters = waiters
        self._is_set = False
        self.future: asyncio.Future[bytes | BaseException] = loop.create_future()
        """Receives the reply or the error as its result: asyncio would log an exception that no task has retrieved."""

    def done(self) -> bool:
        return self._is_set

    def set_result(self, result: bytes) -> None:
        self._is_set = True
        self._waiters.post(self, result)

    def set_exception(self, exception: BaseException) -> None:
        self._is_set = True
        self._waiters.post(self, exception)

    async def result(self, timeout: float) -> bytes:
        """Waits for the call's encoded replies. Raises its error, or `TimeoutError` after `timeout` seconds."""
        try:
            self._waiters.add(self, timeout)
            outcome = await self.future
        finally:
            self._waiters.deadlines.pop(self, None)
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome


class _Waiters:
    """The Raft requests that the tasks of one event loop wait for. All methods except `post` run on that loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.deadlines: dict[Awaited, float] = {}
        self._loop = loop
        self._arrived: deque[tuple[Awaited, bytes | BaseException]] = deque()
        self._is_scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    def add(self, awaited: Awaited, timeout: float) -> None:
        deadline = self.deadlines[awaited] = self._loop.time() + timeout
        if deadline < self._due:
            self._set_timer(deadline)

    def post(self, awaited: Awaited, outcome: bytes | BaseException) -> None:
        self._arrived.append((awaited, outcome))
        if not self._is_scheduled:
            self._is_scheduled = True
            with suppress(RuntimeError):  # the loop was closed meanwhile: nobody waits
                self._loop.call_soon_threadsafe(self._deliver)

    def _deliver(self) -> None:
        self._is_scheduled = False  # first, so that an answer that arrives from now on wakes the loop again
        while self._arrived:
            awaited, outcome = self._arrived.popleft()
            if not awaited.future.done():
                awaited.future.set_result(outcome)

    def _set_timer(self, due: float) -> None:
        # An empty context, because the timer outlives the request that happens to set it.
        before, self._timer = self._timer, self._loop.call_at(due, self._expire, context=Context())
        self._due = due
        if before is not None:
            before.cancel()

    def _expire(self) -> None:
        self._timer, self._due = None, math.inf
        self._deliver()  # if the loop was blocked, answers that arrived meanwhile must not time out
        now, following = self._loop.time(), math.inf
        for awaited, deadline in self.deadlines.copy().items():
            if deadline > now:
                following = min(following, deadline)
            elif not awaited.future.done():
                awaited.future.set_result(TimeoutError())
        if following < math.inf:
            self._set_timer(max(following, now + RESOLUTION))


_by_loop: Final[WeakValueDictionary[int, _Waiters]] = WeakValueDictionary()
"""The `_Waiters` by id of their loop, so that no loop is kept alive. An entry lives as long as its calls or timer."""
