"""A weak set that threads can share."""

from collections.abc import Iterator
from weakref import WeakValueDictionary


class SharedWeakSet[T]:
    """A weak set that iterates over a copy. Even `list()` of a `WeakSet` fails if another thread adds a member."""

    def __init__(self) -> None:
        self._members: WeakValueDictionary[int, T] = WeakValueDictionary()

    def add(self, member: T) -> None:
        self._members[id(member)] = member

    def discard(self, member: T) -> None:
        self._members.pop(id(member), None)

    def clear(self) -> None:
        self._members.clear()

    def __iter__(self) -> Iterator[T]:
        for reference in self._members.valuerefs():
            if (member := reference()) is not None:
                yield member
