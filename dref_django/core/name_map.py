"""A dict by name that also finds the names with a prefix, in a time that does not grow with the others."""

from __future__ import annotations

from typing import TypeVar

from .sorted_names import SortedNames

V = TypeVar("V")


class NameMap(dict[str, V]):
    """Change it only by item assignment and `del`. Reading is as fast as in any dict."""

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
        """The values of the names that begin with the prefix, in the order of the names."""
        return [self[name] for name in self._sorted.under(prefix)]
