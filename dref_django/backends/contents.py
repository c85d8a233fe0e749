"""All entries of a backend, as `Backend.read_contents()` returns them for backups and copies."""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, cast

from dref_django.core.commands import Command, Reply, Row, Scan
from dref_django.core.names import RESERVED, grouped

PAGE: Final = 1000
"""The maximum number of rows per scan request. Each request has a timeout of its own."""
MARKERS: Final = RESERVED + "backup"
"""The group of the entries that a backup, restore or copy writes for its own use."""
MOVE: Final = grouped("move.1", MARKERS)
"""The name of the entry that describes a move into this store, in format 1. The receipts of `dref copy` are valid only
while it exists."""


class Contents(NamedTuple):
    time: int
    """The server's clock in microseconds. The `left` of each row counts from then."""
    rows: Iterator[Row]
    """The entries with their values, in the order of their names; read on demand."""
    is_one_moment: bool


def all_rows(execute: Callable[[Sequence[Command]], list[Reply]], *, values: bool = True) -> Iterator[Row]:
    """Yields a row for every entry, which it fetches through `execute`, up to `PAGE` rows at a time."""
    after = ""
    while True:
        (reply,) = execute([Scan(after=after, limit=PAGE, values=values)])
        yield from cast("Sequence[Row]", reply.page)
        if not (after := reply.cursor):
            return
