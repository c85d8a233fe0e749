"""Keeps one idle connection ready for some minutes after a call, so that the next call need not connect.

A proxy may drop an idle connection without telling either side, and a change that is sent on it has an unknown outcome.
So the pools never use a connection that was idle for `IDLE_SECONDS`, and this module pings one before that time is up.
Where the pings cannot run, as in a frozen process, the next call opens a new connection.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any, Final

from dref_django.core import event_loop
from dref_django.core.concurrency.threads import start_thread
from dref_django.core.concurrency.waker import Waker
from dref_django.core.process import lifecycle, role

KEEP_SECONDS: Final = 180.0
"""How long after the last call the pings go on."""
INTERVAL: Final = 4.0
"""Seconds between two rounds. A round skips a connection that was just used, so two intervals must be
shorter than `IDLE_SECONDS`."""


class ThreadKeepAlive:
    """Calls `ping` periodically in a thread. Not on the background loop: gevent ties sockets to their thread."""

    def __init__(self, ping: Callable[[], None]) -> None:
        self._ping = ping
        self._until = 0.0
        self._stopped = Waker()

    def note_call(self, now: float) -> None:
        has_ended = now >= self._until
        self._until = now + KEEP_SECONDS
        if has_ended and not lifecycle.is_exiting() and not role.is_master():
            self._stopped.set()  # the previous thread may not have noticed its end yet
            self._stopped = Waker()
            start_thread(self._run, "dref-redis-keep-alive", self._stopped)

    def stop(self) -> None:
        self._until = 0.0
        self._stopped.set()

    def _run(self, stopped: Waker) -> None:
        while not stopped.wait(INTERVAL) and time.monotonic() < self._until:
            self._ping()


class LoopKeepAlive:
    """Calls `ping` periodically on the running loop, until `KEEP_SECONDS` after the last `note_call`.

    It never pings on the background loop. It waits with a timer, because a sleeping task would be pending at shutdown.
    """

    def __init__(self, ping: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._ping = ping
        self._until = 0.0
        self._is_scheduled = False
        self._is_stopped = False
        self._task: asyncio.Task[None] | None = None  # the loop keeps only a weak reference

    def note_call(self, now: float) -> None:
        self._until = now + KEEP_SECONDS
        if not self._is_scheduled and not event_loop.on_loop():  # background work can wait for a new connection
            self._schedule()

    async def stop(self) -> None:
        """Stops the pings. Call it at loop shutdown: timers still run after `asyncio.run()` has cancelled the tasks."""
        self._is_stopped = True
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    def _schedule(self) -> None:
        asyncio.get_running_loop().call_later(INTERVAL, self._run, context=Context())
        self._is_scheduled = True

    def _run(self) -> None:
        self._is_scheduled = False
        if self._is_stopped or time.monotonic() >= self._until:
            return
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._ping())
        self._schedule()
