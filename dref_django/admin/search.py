"""The search and the paging of the admin's lists."""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final

from django.http import HttpRequest

from dref_django import backends
from dref_django.backends.damaged_entries import scan_past_damage
from dref_django.core.addresses import full_path
from dref_django.core.clock import clock
from dref_django.core.commands import Scan
from dref_django.core.cursors import skip_to
from dref_django.core.names import GROUP_SEPARATOR

SCAN_SIZE: Final = 1000
"""How many stored names a search should read at a time."""
SCAN_TIME: Final = 3.0
"""The seconds after which a search reads no further names, and offers a link that continues it."""
_LAST: Final = "\U0010ffff"


class Search:
    """What a request for a list asks for: the text to find, and the name after which its page begins."""

    def __init__(self, request: HttpRequest) -> None:
        self.text = request.GET.get("q", "").strip()
        self.after = request.GET.get("after", "")
        self.stopped_early = False
        self._request = request
        self._words = self.text.casefold().split()
        self._end = ""

    def matches(self, *texts: object) -> bool:
        """Whether `texts`, such as a name and a label, contain each word of the search, in any letter case."""
        whole = " ".join(map(str, texts)).casefold()
        return all(word in whole for word in self._words)

    def page[T](self, found: Iterable[T], name: Callable[[T], str], limit: int) -> list[T]:
        """Returns the requested page of a complete list of matches, sorted by `name`."""
        rest = sorted((each for each in found if name(each) > self.after), key=name)
        return self.scan(lambda after: (rest, ""), name, limit)

    def scan[T](self, read: Callable[[str], tuple[Sequence[T], str]], name: Callable[[T], str], limit: int) -> list[T]:
        """Returns the requested page of a list that may be too long to read whole. It stops after `SCAN_TIME`.

        `read(cursor)` examines the next names, and returns the matches and the next cursor, or "" at the end.
        `name` returns the cursor that continues after a match.
        """
        deadline = clock() + SCAN_TIME
        found: list[T] = []
        cursor = self.after
        while True:
            matches, cursor = read(cursor)
            found += matches
            if not cursor or len(found) >= limit:
                break
            if clock() >= deadline:
                self.stopped_early = True
                break
        self._end = name(found[limit - 1]) if len(found) > limit else cursor
        return found[:limit]

    def names(self, using: str, prefix: str, declared: Collection[str], limit: int) -> list[str]:
        """Returns the requested page of the names of logs, series or rooms: the `declared` ones, and the stored ones.

        The stored entries of each begin with `prefix` and its name.
        """

        def end_of(name: str) -> str:
            return prefix + name + GROUP_SEPARATOR + _LAST

        def read(after: str) -> tuple[list[str], str]:
            reply = scan_past_damage(backends.get_backend(using), Scan(prefix, after, SCAN_SIZE))
            found = {row.name.removeprefix(prefix).partition(GROUP_SEPARATOR)[0] for row in reply.page}
            cursor = reply.cursor
            if cursor and found and cursor < end_of(max(found)):
                cursor = skip_to(cursor, end_of(max(found)))
            found.update(name for name in declared if after < end_of(name) and (not cursor or end_of(name) <= cursor))
            return sorted(filter(self.matches, found)), cursor

        return self.scan(read, end_of, limit)

    def context(self) -> dict[str, Any]:
        """Returns what the templates need for the links to the first and the next page."""
        return {
            "first": self._url("") if self.after else "",
            "following": self._url(self._end) if self._end else "",
            "stopped_early": self.stopped_early,
        }

    def _url(self, after: str) -> str:
        query = self._request.GET.copy()
        query.pop("after", None)
        if after:
            query["after"] = after
        path = full_path(self._request).partition("?")[0]
        return f"{path}?{query.urlencode()}" if query else path
