"""Reads a log from a position onwards, and marks each place where events are missing."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from dref_django.backends.flows import Flow
from dref_django.core.commands import Data, Read, Reply, in_batches

from .binding import Binding
from .bounds import Bounds
from .events import Event, Position, as_datetime
from .index import AT_ONCE, SPAN, Index
from .pages import LogPage, key_of_start, may_have_expired, page_name

MOST_EVENTS: Final = (AT_ONCE - 2) * SPAN
"""The most events that one `Cursor.fetch` returns."""
MOST_PAGES: Final = 100
"""The most log pages that one request reads."""
ELSEWHERE: Final = -1
"""Marks a position that is not in this log, as after a restore."""


@dataclass(frozen=True, slots=True)
class Info:
    """A summary of a log's contents, as returned by `Log.info`."""

    first: Position | None
    """The position of the oldest event, or None if the log is empty."""
    last: Position
    """The position at the end of the log. Pass it as `after=` to read only events that are appended later."""
    count: int
    """The number of events in the log."""
    bytes: int
    """The size of the stored events in bytes, including old events that are hidden but not yet deleted."""
    changed: datetime | None
    """When the newest event was appended."""
    bounds: Bounds
    """The retention limits `keep`, `max_bytes` and `ttl` (in microseconds). 0 means no limit."""


class Cursor[T]:
    """Reads a log's events in batches, and remembers how far it has come.

    It begins after the position `after`. Without one, it begins with the newest `last` events, at the event number
    `first`, or with the oldest event, whichever is latest.
    """

    def __init__(
        self, binding: Binding, after: Position | None = None, last: int | None = None, first: int = 1
    ) -> None:
        self.binding = binding
        self.position = after
        """The position after everything that was returned. None only before the first `fetch`."""
        self.is_at_end = False
        """Whether the last read reached the end of the log."""
        self.version = 0
        """The version of the open page that `fetch` read last."""
        self.last, self._first = last, first

    def fetch(self, limit: int = MOST_EVENTS) -> Flow[list[Event[T]]]:
        """Returns the next events and gaps, up to `limit` and about `BATCH_BYTES`. Empty only at the log's end.

        If it raises, the cursor has not moved.
        """
        reply: Reply = yield Read(self.binding.open)
        page = LogPage.of(self.binding.name, reply.data)
        first = self._first if self.last is None else max(self._first, page.last - self.last + 1)
        walk = _Walk(self.binding, page, self.position, first)
        yield from walk.run(min(limit, MOST_EVENTS))
        self.version = reply.version
        return self._moved(walk, limit)

    def take(self, data: Data | None, limit: int = MOST_EVENTS) -> list[Event[T]] | None:
        """Returns the next events from `data`, a watcher's copy of the open page, or None if `fetch` is needed.

        A copy may be out of date, so it never proves a gap.
        """
        page = LogPage.of(self.binding.name, data)
        position = self.position
        if position is None or not page.first - 1 <= position.number <= page.last:
            return None
        walk = _Walk(self.binding, page, position)
        walk.finish()
        if walk.end is None or any(event.gap for event in walk.events):
            return None
        return self._moved(walk, limit)

    def _moved(self, walk: _Walk, limit: int) -> list[Event[T]]:
        events = walk.events[:limit]
        self.is_at_end = walk.end is not None and len(walk.events) <= limit
        self.position = walk.end if self.is_at_end else events[-1].position
        return events


class _Walk:
    """Collects a log's events for one read, from its filed pages and then from the given copy of its open page."""

    def __init__(self, binding: Binding, open_page: LogPage, after: Position | None, first: int = 1) -> None:
        self.events: list[Event[Any]] = []
        self.end: Position | None = None
        """The position at the end of the log. None until the open page has been read."""
        self.index = Index(open_page)
        self._binding = binding
        self._now = binding.now()

        keep, _, ttl = binding.bounds or open_page.terms.bounds
        if ttl and open_page == LogPage(binding.name):
            open_page = open_page._replace(key_before=key_of_start(self._now))
        self._open, self._ttl = open_page, ttl
        self._since = self._now - ttl + 1 if ttl else 0
        oldest_kept = open_page.last - keep + 1 if keep else 0
        self._oldest = max(open_page.oldest, open_page.cleared + 1, oldest_kept)
        self._next = self._oldest  # the next number to look at
        self._expected: int | None = None  # the number that may follow without a gap; None: any
        self._key = b""  # of the event before the expected one
        if after is None:
            self._next = max(self._oldest, first)
        elif after.number > open_page.last:
            self._expected = ELSEWHERE
        else:
            self._expected = after.number + 1
            self._key = after.key
            self._next = max(self._oldest, self._expected)

    def run(self, count: int) -> Flow[None]:
        """Reads log pages in batches, aiming at `count` events, until it has any events or reaches the log's end."""
        while self.end is None and not self.events:
            filed = yield from self.index.following(self._next, count, self._since)
            if filed:
                wanted = [each for each in filed if each.first < max(self._next, filed[0].first) + count]
                batch = next(in_batches(wanted, MOST_PAGES, lambda each: each.size))
                replies: list[Reply] = yield [Read(page_name(self._binding.name, each.first)) for each in batch]
                pages = [LogPage.of(self._binding.name, reply.data) for reply in replies if reply.data is not None]
                if not all(map(self._add, pages)):
                    continue
                self._next = batch[-1].last + 1
            if not filed or (self._next >= self._open.first and len(self.events) <= count):
                self.finish()

    def finish(self) -> None:
        """Ends the read by adding the open page's events to `events`, and setting `end`.

        `end` stays None if the read must restart at the oldest event, as after a restore of the log.
        """
        page = self._open
        if self._add(page):
            self.end = Position(page.last, page.last_key, self._binding.checksum)
            if self._expected not in (None, page.last + 1):
                self._add_gap(page.last, self.end.key)

    def _add(self, page: LogPage) -> bool:
        """Collects a log page's events. Returns False if the read must restart at the oldest event.

        It restarts if nothing is collected yet and the reader's position doesn't match the log, as after a restore.
        """
        start = max(self._next, page.first)
        if start > page.last + 1:
            return True
        key, records = page.since(start)
        if start == self._expected and self._comes_from_elsewhere(start, key):
            self._expected = ELSEWHERE
            if not self.events:  # it is unknown where the reader's history and the log's diverge
                self._next = self._oldest
                return False
        binding, since, events = self._binding, self._since, self.events
        for number, record in enumerate(records, start):
            if record[1] >= since:
                if self._expected != number and self._expected is not None:
                    self._add_gap(number - 1, key)
                events.append(Event(binding, number, record))
                self._expected = number + 1
            key = record[0]
        if self._expected == page.last + 1:
            self._key = key
        return True

    def _comes_from_elsewhere(self, start: int, key: bytes) -> bool:
        return key != self._key if start > 1 else may_have_expired(self._ttl, self._key, key)

    def _add_gap(self, number: int, key: bytes) -> None:
        self.events.append(Event(self._binding, number, (key, self._now, 0, b""), gap=True))


def read[T](cursor: Cursor[T], limit: int | None) -> Flow[list[Event[T]]]:
    events: list[Event[T]] = []
    while not cursor.is_at_end and len(events) != limit:
        events += yield from cursor.fetch(MOST_EVENTS if limit is None else limit - len(events))
    return events


def info(binding: Binding) -> Flow[Info]:
    reply: Reply = yield Read(binding.open)
    page = LogPage.of(binding.name, reply.data)
    walk = _Walk(binding, page, None)
    yield from walk.run(1)
    stored = yield from walk.index.following(max(page.oldest, page.cleared + 1))
    size = len(page.body)
    if stored:
        size += page.offset - stored[0].offset
    last = walk.end or Position(page.last, page.last_key, binding.checksum)
    bounds = binding.bounds or page.terms.bounds
    if not walk.events:
        return Info(None, last, 0, size, None, bounds)
    first = walk.events[0].position
    times = [time for _, time, _, _ in page.records(page.last)]
    times = times or [each.newest for each in (yield from walk.index.following(page.last))]
    count = page.last - first.number + 1
    changed = as_datetime(times[0]) if times else None
    return Info(first, last, count, size, changed, bounds)
