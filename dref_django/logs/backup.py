"""Backs up a log: reads all its entries as one state, while the log is written and trimmed.

A scan is not a snapshot: it may miss log pages that were removed meanwhile, and find an index that is newer than the
open page. Each page names its predecessor and the key of that page's last event, so a missing page is detected.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Final, cast

from dref_django.core.commands import Command, Read, Reply, Row, Scan, in_batches
from dref_django.exceptions import InvalidValue

from . import index
from .pages import LogPage, entry_name, filed_prefix, index_name, log_of, open_name, page_name

type Execute = Callable[[Sequence[Command]], list[Reply]]
type Entries = dict[str, Row]
"""The backend entries of one log, by their stored names."""

ROUNDS: Final = 10
"""How often a backup tries to catch up with the writers. After that, it omits the pages that they have removed."""
AT_ONCE: Final = 250
"""The most entries that one request reads."""


def by_log(rows: Iterable[Row]) -> Iterator[tuple[str | None, Iterator[Row]]]:
    """Groups sorted backend entries by the name of the log that they belong to, or under None if there is none."""
    return groupby(rows, lambda row: log_of(row.name))


def is_filed(log: str, name: str) -> bool:
    """Whether the entry `name` is a filed page of the log, or a part of the log's index."""
    return name.startswith(filed_prefix(log))


def head_of(log: str, entries: Entries) -> LogPage:
    """Returns the log's open page from `entries`. Raises `InvalidValue` if the page is damaged."""
    row = entries.get(open_name(log))
    return LogPage.of(log, None if row is None else row.data)


def scanned(execute: Execute, prefix: str, *, values: bool) -> Entries:
    found: Entries = {}
    after = ""
    while True:
        (reply,) = execute([Scan(prefix, after, 1000, values)])
        found.update((row.name, row) for row in cast("Sequence[Row]", reply.page))
        if not (after := reply.cursor):
            return found


def whole(execute: Execute, log: str, rows: Iterable[Row]) -> list[Row]:
    """Returns a consistent set of a log's entries for a backup, starting from the `rows` that a scan has found.

    It reads entries again, because the log may have changed during the scan. A damaged log is returned as read.
    """
    entries = {row.name: row for row in rows}
    try:
        pages = _filed_pages(execute, log, entries)
        filed = [*(entries[page_name(log, page.first)] for page in pages), *_index(log, pages, entries)]
    except InvalidValue:
        return sorted(entries.values())
    return sorted([*(row for row in entries.values() if not is_filed(log, row.name)), *filed])


def _filed_pages(execute: Execute, log: str, entries: Entries) -> list[LogPage]:
    """Brings `entries`, the backup's copy of a log, up to date, and returns the log's filed pages.

    If missing pages have expired, it returns all that remain. Otherwise it tries up to `ROUNDS` times, and then omits
    the missing pages and all older ones.
    """
    checkpoints = [name for name in entries if name != open_name(log) and not is_filed(log, name)]
    for _ in range(ROUNDS):
        for names in (checkpoints, [open_name(log)]):  # in this order, no checkpoint is ahead of the events
            _read_again(execute, names, entries)
        pages, is_complete = _chain(log, entries)
        if not is_complete:
            stored = _read_new_pages(execute, log, entries)
            pages, is_complete = _chain(log, entries)
        if is_complete:
            break
        head = head_of(log, entries)
        (reply,) = execute([Read(open_name(log))])
        now = LogPage.of(log, reply.data)
        if now._replace(last=head.last, body=head.body) == head:  # no rotation has removed them: they have expired
            living = (LogPage.of(log, entries[name].data) for name in stored if name in entries)
            return sorted((page for page in living if head.oldest <= page.first < head.first), key=lambda p: p.first)
    return pages


def _chain(log: str, entries: Entries) -> tuple[list[LogPage], bool]:
    """Returns the unbroken run of filed pages before the open page, oldest first, and whether the run is complete."""
    page = head_of(log, entries)
    oldest = max(page.oldest, page.cleared + 1)
    pages: list[LogPage] = []
    while page.first > oldest and (row := entries.get(page_name(log, page.previous))) is not None:
        before = LogPage.of(log, row.data)
        if not before.body or (before.last + 1, before.last_key) != (page.first, page.key_before):
            break
        pages.append(page := before)
    return pages[::-1], page.first <= oldest


def _read_new_pages(execute: Execute, log: str, entries: Entries) -> Entries:
    """Reads a log's new and changed filed pages into `entries`. Returns all its filed pages, without their data.

    A page that was removed after it was read stays in `entries`.
    """
    stored = scanned(execute, entry_name(log, "page:"), values=False)
    new = [row for name, row in stored.items() if name not in entries or entries[name].version != row.version]
    for batch in in_batches(new, AT_ONCE, lambda row: row.size):
        _read_again(execute, [row.name for row in batch], entries)
    return stored


def _read_again(execute: Execute, names: list[str], entries: Entries) -> None:
    replies = execute([Read(name) for name in names]) if names else []
    for name, reply in zip(names, replies, strict=True):
        if reply.data is None:
            entries.pop(name, None)
        else:
            size = 8 if isinstance(reply.data, int) else len(reply.data)
            entries[name] = Row(name, reply.version, size, reply.left, reply.data)


def _index(log: str, pages: list[LogPage], entries: Entries) -> Iterator[Row]:
    """Yields index entries by which readers find a log's filed `pages`. Each expires only after all its pages have."""
    for part, together in groupby(pages, lambda page: page.last // index.SPAN):
        lives = [(page, entries[page_name(log, page.first)].left) for page in together]
        data = b"".join(index.Filed.of(page, left is not None).stored() for page, left in lives)
        lefts = [left for _, left in lives if left is not None]
        yield Row(index_name(log, part), 0, len(data), max(lefts) if len(lefts) == len(lives) else None, data)
