"""Finds the page of an event by its number, however many pages there are.

The index comes in parts: the entry `pages:<n>` lists the pages whose last number, divided by `SPAN`, is n. A page has
fewer events than `SPAN`, so the page of an event is in one of two parts that follow from its number.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from dref_django.backends.flows import Flow
from dref_django.core.commands import Read, Reply

from .pages import LogPage, damaged, index_name

SPAN: Final = 512
AT_ONCE: Final = 8
"""The most parts that one request reads."""
ITEM: Final = struct.Struct(">QQQIq?")


class Filed(NamedTuple):
    """A summary of one filed page of a log (event numbers, size, latest time), by which readers find that page."""

    first: int
    last: int
    offset: int
    size: int
    """The size of the page's records in bytes."""
    newest: int
    """The latest time among the page's events, in microseconds since 1970."""
    expires: bool
    """Whether its entry has a time to live."""

    @classmethod
    def of(cls, page: LogPage, expires: bool) -> Filed:
        newest = max(time for _, time, _, _ in page.records())
        return cls(page.first, page.last, page.offset, len(page.body), newest, expires)

    def stored(self) -> bytes:
        return ITEM.pack(*self)


def unpacked(items: bytes) -> Iterator[Filed]:
    return map(Filed._make, ITEM.iter_unpack(items))


class Index:
    """Finds a log's filed pages by event number, through stored lists of page summaries. Reads each list only once."""

    def __init__(self, open_page: LogPage) -> None:
        self._log, self._end = open_page.log, open_page.first
        self._top = (self._end - 1) // SPAN
        self.parts: dict[int, Reply] = {}

    def load(self, parts: Iterable[int]) -> Flow[None]:
        if missing := sorted(set(parts) - self.parts.keys()):
            replies = yield [Read(index_name(self._log, part)) for part in missing]
            self.parts.update(zip(missing, replies, strict=True))

    def items(self, part: int, start: int = 0) -> bytes:
        """Returns, as bytes, the summaries of a log's filed pages that end at event number `start` or later.

        They come from the index entry numbered `part`. It may list hundreds of pages, so they are not unpacked.
        """
        data = self.parts[part].data or b""
        if isinstance(data, int) or len(data) % ITEM.size:
            raise damaged(self._log)
        places = range(0, len(data), ITEM.size)
        low, high = (bisect_left(places, n, key=lambda at: ITEM.unpack_from(data, at)[1]) for n in (start, self._end))
        return data[low * ITEM.size : high * ITEM.size]

    def parts_for(self, start: int, count: int) -> range:
        """Returns the numbers of the index entries to read first, to find `count` events from number `start` on."""
        if start >= self._end:
            return range(0)
        return range(start // SPAN, min((start + count - 1) // SPAN + 1, start // SPAN + AT_ONCE - 1, self._top) + 1)

    def following(self, start: int, count: int = 1, since: int = 0) -> Flow[list[Filed]]:
        """Returns summaries of up to `count` filed pages that end at or after number `start` and time `since`."""
        while parts := self.parts_for(start, count):
            yield from self.load(parts)
            if found := list(islice(self._young(parts, start, since), count)):
                return found
            start = SPAN * (yield from self._first_living(parts.stop, since))
        return []

    def _young(self, parts: Iterable[int], start: int, since: int) -> Iterator[Filed]:
        return (each for part in parts for each in unpacked(self.items(part, start)) if each.newest >= since)

    def _first_living(self, low: int, since: int) -> Flow[int]:
        """Returns the number of the first index entry from `low` on that covers events at or after time `since`.

        If there is none, returns the last number + 1. Bisection works because index entries expire in numerical order.
        """
        high = self._top + 1
        while low < high:
            middle = (low + high) // 2
            yield from self.load([middle])
            low, high = (low, middle) if any(self._young([middle], 0, since)) else (middle + 1, high)
        return low
