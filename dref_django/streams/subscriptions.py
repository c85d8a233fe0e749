"""Keeps the feed subscribed to all watched names and prefixes, with as few requests as possible."""

import asyncio
from collections.abc import Callable, Iterable
from typing import NamedTuple

from dref_django.backends.base import Feed, Sink


async def listen(feed: Feed, sink: Sink) -> None:
    """Runs the listener (`feed`). If it fails, tells `sink` that no notifications arrive, and raises the error."""
    try:
        await feed.run()
    except Exception as error:
        sink.down(repr(error))
        raise


class Topic(NamedTuple):
    text: str
    is_prefix: bool = False


class FeedSubscriptions:
    """Keeps the listener subscribed to the wanted names and prefixes. It runs on the background loop."""

    def __init__(self, feed: Feed, on_confirmed: Callable[[Topic], None]) -> None:
        self.is_up = False
        """Whether the feed is connected."""
        self._feed = feed
        self._on_confirmed = on_confirmed
        self._wanted: set[Topic] = set()
        self._confirmed: set[Topic] = set()
        self._changed: set[Topic] = set()
        """Topics that were added or dropped since the last request."""
        self._work = asyncio.Event()
        self._progress = asyncio.Event()  # set and cleared at once, to wake only the current waiters

    def add(self, topic: Topic) -> None:
        if topic not in self._wanted:
            self._wanted.add(topic)
            self._request(topic)

    def drop(self, topic: Topic) -> None:
        if topic in self._wanted:
            self._wanted.remove(topic)
            self._request(topic)
            self._wake_waiting()

    def is_confirmed(self, topic: Topic) -> bool:
        return topic in self._confirmed

    async def confirmed(self, topic: Topic) -> None:
        """Waits until the listener is subscribed to `topic`, a name or a prefix, or nobody wants it any more.

        For a name, the listener may be disconnected: all names are read after the next connect. For a prefix, this also
        waits for the connection, because the prefix is scanned right afterwards.
        """
        while topic in self._wanted and not (topic in self._confirmed and (self.is_up or not topic.is_prefix)):
            await self._progress.wait()

    def up(self) -> None:
        self.is_up = True
        self._wake_waiting()

    def down(self) -> None:
        self.is_up = False

    async def run(self) -> None:
        """Subscribes and unsubscribes the listener as the wanted names and prefixes change, until cancelled."""
        while True:
            self._work.clear()
            changed, self._changed = self._changed, set()
            try:
                await self._add((changed & self._wanted) - self._confirmed)
                await self._drop((changed & self._confirmed) - self._wanted)
            except BaseException:
                self._changed |= changed
                raise
            await self._work.wait()

    async def _add(self, topics: set[Topic]) -> None:
        if topics:
            await self._feed.subscribe(*_names_and_prefixes(topics))
            self._confirmed |= topics
            for topic in topics:
                self._on_confirmed(topic)
            self._wake_waiting()

    async def _drop(self, topics: set[Topic]) -> None:
        if topics:
            self._confirmed -= topics
            await self._feed.unsubscribe(*_names_and_prefixes(topics))

    def _request(self, topic: Topic) -> None:
        self._changed.add(topic)
        self._work.set()

    def _wake_waiting(self) -> None:
        self._progress.set()
        self._progress.clear()


def _names_and_prefixes(topics: Iterable[Topic]) -> tuple[set[str], set[str]]:
    names, prefixes = set[str](), set[str]()
    for topic in topics:
        (prefixes if topic.is_prefix else names).add(topic.text)
    return names, prefixes
