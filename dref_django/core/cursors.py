"""The cursor of a scan on a server that cannot list names in order, such as Redis Cluster."""

from collections.abc import Sequence
from typing import NamedTuple, Self


class Listing(NamedTuple):
    """The names that a scan found when it began, as sorted UTF-8.

    `of` identifies the backend, the prefix, and whether these are the names of entries or of leases.
    """

    of: object
    names: Sequence[bytes]


class ListedCursor(str):
    """A scan's cursor that also carries all names that the scan found, so that later calls need not list them again.

    Its text is the name after which the scan continues, and works as a cursor on its own too, as from a URL. The list
    of names lives as long as its scan, and no other scan sees it.
    """

    listing: Listing

    @classmethod
    def at(cls, name: str, listing: Listing) -> Self:
        cursor = cls(name)
        cursor.listing = listing
        return cursor

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        """Pickles the cursor as a plain string, without the list of names that it carries to speed up a scan."""
        return str, (str(self),)


def skip_to(cursor: str, name: str) -> str:
    """Returns a cursor that continues the same scan after `name`."""
    return ListedCursor.at(name, cursor.listing) if isinstance(cursor, ListedCursor) else name
