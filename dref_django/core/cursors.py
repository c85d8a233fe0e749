"""The cursor of a scan on a server that cannot list names in order, such as Redis Cluster."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Self


class Listing(NamedTuple):
    """All names that a scan found when it began, as sorted UTF-8. `of` identifies the backend, kind and prefix."""

    of: object
    names: Sequence[bytes]


class ListedCursor(str):
    """The last name of a page, like every cursor. It also carries the listing, so the next page need not list again.

    The listing lives as long as its scan, and no other scan sees it. The cursor's plain text works too, as from a URL.
    """

    listing: Listing

    @classmethod
    def at(cls, name: str, listing: Listing) -> Self:
        cursor = cls(name)
        cursor.listing = listing
        return cursor

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        """A cursor that is put into a cache or a task's arguments is plain text."""
        return str, (str(self),)


def skip_to(cursor: str, name: str) -> str:
    """Returns a cursor that continues the same scan after `name`."""
    return ListedCursor.at(name, cursor.listing) if isinstance(cursor, ListedCursor) else name
