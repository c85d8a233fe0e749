"""Notifies the subscribers of a node of changes, and feeds them to the process's hub.

Every node applies every entry, so each process learns of changes from the node on its own host, in the log's order.
After changes were missed (a snapshot replaced entries, or the node had no leader), subscribers get `up` again, and the
hub re-reads all watched values.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Final

from dref_django.backends.base import Sink, hand_over
from dref_django.core.commands import Wake
from dref_django.core.store.store import Event

lazy from .client.attachment import Attachment

MAX_QUEUED: Final = 10_000
"""Maximum deliveries that wait for the background loop. Further ones are dropped, and a resync follows."""


@dataclass(eq=False)
class Subscriber:
    """The names and prefixes that one listener subscribes to, and its callbacks, which run on the Raft thread."""

    space: str
    owner: str
    """The process's id as a lease owner. `Wake` events for its waiters are delivered without a subscription."""
    up: Callable[[str], None]
    down: Callable[[str], None]
    events: Callable[[Sequence[Event]], None]
    names: set[str] = field(default_factory=set)
    prefixes: set[str] = field(default_factory=set)

    def subscribe(self, names: Iterable[str], prefixes: Iterable[str]) -> None:
        self.names.update(names)
        self.prefixes.update(prefixes)

    def unsubscribe(self, names: Iterable[str], prefixes: Iterable[str]) -> None:
        self.names.difference_update(names)
        self.prefixes.difference_update(prefixes)

    def matches(self, event: Event) -> bool:
        if isinstance(event, Wake):
            return event.owner.startswith(f"{self.owner}/")
        return event.name in self.names or any(event.name.startswith(prefix) for prefix in self.prefixes)


class Notifier:
    """Passes a node's changes and its up or down state on to its subscribers."""

    def __init__(self) -> None:
        self.epoch = ""
        self._subscribers: list[Subscriber] = []
        self.is_up = False

    def add(self, subscriber: Subscriber) -> None:
        if subscriber not in self._subscribers:
            self._subscribers.append(subscriber)
            if self.is_up:
                subscriber.up(self.epoch)

    def remove(self, subscriber: Subscriber) -> None:
        if subscriber in self._subscribers:
            self._subscribers.remove(subscriber)

    def publish(self, space: str, events: Sequence[Event]) -> None:
        names = {event.name for event in events}
        has_wake = Wake in map(type, events)
        for subscriber in self._subscribers:
            if not has_wake and not subscriber.prefixes and names.isdisjoint(subscriber.names):
                continue  # a fast path: each worker is a subscriber, and most changes concern none of them
            if subscriber.space == space and (wanted := [event for event in events if subscriber.matches(event)]):
                subscriber.events(wanted)

    def up(self, epoch: str) -> None:
        """Tells all subscribers that notifications are arriving. A repeated call means that some were missed."""
        self.epoch, self.is_up = epoch, True
        for subscriber in self._subscribers:
            subscriber.up(epoch)

    def down(self, reason: str) -> None:
        if self.is_up:
            self.is_up = False
            for subscriber in self._subscribers:
                subscriber.down(reason)


class RaftFeed:
    """A listener (see `base.Feed`) that passes notifications from the Raft thread to the background loop."""

    def __init__(self, attach: Callable[[], Attachment], space: str, owner: str, sink: Sink) -> None:
        self._attach = attach
        self._sink = sink
        self._subscriber = Subscriber(space, owner, up=self._up, down=self._down, events=self._events)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._queue: deque[Callable[[], None]] = deque()
        self._report_state: Callable[[], None] = lambda: None
        """The latest `up` or `down`; repeated after an overrun."""
        self._is_overrun = False

    @cached_property
    def _attachment(self) -> Attachment:
        # Cached, so that the feed keeps the attachment even after the backend is closed.
        return self._attach()

    async def run(self) -> None:
        attachment = self._attachment
        try:
            await self.subscribe((), ())
            await asyncio.Event().wait()
        finally:
            attachment.post(partial(attachment.remove_subscriber, self._subscriber))

    async def subscribe(self, names: Collection[str], prefixes: Collection[str]) -> None:
        await self._change(self._attachment.subscribe, names, prefixes)

    async def unsubscribe(self, names: Collection[str], prefixes: Collection[str]) -> None:
        await self._change(self._attachment.unsubscribe, names, prefixes)

    async def _change(self, change: Callable[..., None], names: Collection[str], prefixes: Collection[str]) -> None:
        done, self._loop = asyncio.Event(), asyncio.get_running_loop()
        self._attachment.post(partial(change, self._subscriber, names, prefixes, partial(_soon, self._loop, done.set)))
        await done.wait()

    # --- on the raft loop ---------------------------------------------------------------------------------------

    def _up(self, epoch: str) -> None:
        self._report_state = partial(self._sink.up, epoch)
        self._deliver(self._report_state)

    def _down(self, reason: str) -> None:
        self._report_state = partial(self._sink.down, reason)
        self._deliver(self._report_state)

    def _events(self, events: Sequence[Event]) -> None:
        self._deliver(lambda: hand_over(self._sink, events))

    def _deliver(self, call: Callable[[], None]) -> None:
        """Queues a callback for the background loop. If the queue is full, drops it; a resync follows later."""
        if len(self._queue) >= MAX_QUEUED:
            self._is_overrun = True
            return
        self._queue.append(call)
        if len(self._queue) == 1 and self._loop is not None:
            _soon(self._loop, self._drain)

    def _drain(self) -> None:
        try:
            for _ in range(len(self._queue)):
                try:
                    self._queue[0]()
                finally:
                    self._queue.popleft()  # only now, so that `_deliver` does not wake this loop during the call
            if self._is_overrun and not self._queue:
                self._is_overrun = False
                self._report_state()
        finally:
            if self._queue and self._loop is not None:
                self._loop.call_soon(self._drain)


def _soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    try:
        loop.call_soon_threadsafe(callback)
    except RuntimeError:  # the loop is closed, so no receiver is left
        return
