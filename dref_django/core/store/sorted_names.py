"""A sorted list of names, and a dict that uses it. Inserts and prefix searches stay fast even with many names."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from typing import Final

CHUNK: Final = 1000
"""The maximum number of names in one chunk. An insertion moves half of a chunk's names on average."""


class SortedNames:
    """A sorted list of names, kept in chunks for fast changes. Not `sortedcontainers`, to avoid a dependency."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        ordered = sorted(names)
        self._chunks = [ordered[start : start + CHUNK] for start in range(0, len(ordered), CHUNK)] or [[]]
        self._bounds = [chunk[0] for chunk in self._chunks[1:]]
        """The dividers between chunks: bound n sorts after all names of chunk n, and not after any of the next."""

    def add(self, name: str) -> None:
        """Adds a name, which must not be in the list yet."""
        place = bisect_right(self._bounds, name)
        chunk = self._chunks[place]
        insort(chunk, name)
        if len(chunk) > CHUNK:
            self._chunks[place : place + 1] = chunk[: CHUNK // 2], chunk[CHUNK // 2 :]
            self._bounds.insert(place, chunk[CHUNK // 2])

    def remove(self, name: str) -> None:
        """Removes a name, which must be in the list."""
        place = bisect_right(self._bounds, name)
        chunk = self._chunks[place]
        del chunk[bisect_left(chunk, name)]
        if not chunk and self._bounds:
            del self._chunks[place], self._bounds[max(place - 1, 0)]

    def under(self, prefix: str, after: str | None = None) -> Iterator[str]:
        """Yields the names that begin with `prefix` and sort after `after`. Do not change the list meanwhile."""
        first = prefix if after is None else max(prefix, after + "\0")
        for place in range(bisect_right(self._bounds, first), len(self._chunks)):
            chunk = self._chunks[place]
            for name in chunk[bisect_left(chunk, first) :]:
                if not name.startswith(prefix):
                    return
                yield name


class NameMap[V](dict[str, V]):
    """A dict that also finds the names with a prefix. Change it only by item assignment and `del`."""

    def __init__(self) -> None:
        super().__init__()
        self._sorted = SortedNames()

    def __setitem__(self, name: str, value: V) -> None:
        if name not in self:
            self._sorted.add(name)
        super().__setitem__(name, value)

    def __delitem__(self, name: str) -> None:
        super().__delitem__(name)
        self._sorted.remove(name)

    def under(self, prefix: str) -> list[V]:
        """Returns the values whose names begin with `prefix`, in the order of the names."""
        return [self[name] for name in self._sorted.under(prefix)]
