"""Follows a log: reads what is there, then waits for more.

A follower watches the open page through the hub. The newest copy has the whole page, so skipped changes lose nothing,
and a follower that keeps up sends no request. One that is further behind reads the filed pages.
"""

from collections import deque
from typing import Final

from dref_django.backends.flows import Flow
from dref_django.core.clock import Duration, clock
from dref_django.exceptions import DRefError
from dref_django.streams.watchers import PollResult, Watcher

from .events import Event
from .reading import Cursor

AHEAD: Final = 1000
"""The most events that a follower holds before they are asked for."""


class Follower[T](Watcher[Event[T]]):
    """An iterator that yields a log's events in order, and waits for new ones. `Log.follow` returns it.

    Use it with `for` or `async for`. Call `close()` when you are done, or use it in `with` or `async with`. Iteration
    also ends after `timeout` seconds without an event, or when the backend is replaced, as at the end of a test.

    Without a `timeout`, it keeps waiting while the backend is down. With one, it raises `Unavailable` if its first read
    fails, or if the timeout expires during an outage.

    In case a notification was lost, it rereads the log after `poll` idle seconds, by default the backend's `HEARTBEAT`.
    """

    def __init__(self, cursor: Cursor[T], timeout: Duration | None = None, poll: float | None = None) -> None:
        backend = cursor.binding.backend
        super().__init__(lambda: backend, timeout, name=cursor.binding.open)
        self._cursor, self._poll = cursor, poll or backend.params.heartbeat
        self._ready: deque[Event[T]] = deque()
        self._must_read = True
        self._read_at = 0.0

    def _open(self) -> Flow[None]:
        """Subscribes to the log and sets the start position, so that no event after entering `with` is missed."""
        if self._find_backend().is_joined():
            raise DRefError(
                f"the log {self._cursor.binding.name!r} cannot be followed within join_transaction(), where events "
                "may be rolled back. Use read(), or follow it outside."
            )
        yield from super()._open()
        if self._cursor.position is None and not self._is_over():
            yield from self._read()

    def _next_item(self) -> Flow[PollResult[Event[T]]]:
        if not self._ready:
            self._take_change()
            if self._must_read or not (self._ready or self._until_poll()):
                yield from self._read()
        return PollResult((self._ready.popleft(),)) if self._ready else PollResult(None, self._until_poll())

    def _take_change(self) -> None:
        change = self._buffer.pop()
        if change is None or self._must_read:
            return
        if change.gap or change.data is None:
            self._must_read = True
        elif change.version > self._cursor.version:
            self._must_read = True  # also if the page cannot be read
            if (events := self._cursor.take(change.data, AHEAD)) is not None:
                self._hold(events)

    def _read(self) -> Flow[None]:
        self._must_read = True
        self._hold((yield from self._cursor.fetch(AHEAD)))
        self._has_delivered = True  # even with no event: the follower of a quiet log must survive an outage

    def _hold(self, events: list[Event[T]]) -> None:
        self._ready.extend(events)
        self._must_read, self._read_at = not self._cursor.is_at_end, clock()

    def _until_poll(self) -> float:
        return max(self._read_at + self._poll - clock(), 0)
