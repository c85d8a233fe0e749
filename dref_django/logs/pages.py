"""The stored form of a log: pages of events. See docs/internals/format.md.

Events are appended to the entry `open`. When that is full, one batch files it unchanged as `page:<first number>`, lists
it in the index (`index.py`), and begins the next. `open` ends with all the other state of the log, so a compare-and-set
on it guards every change.
"""

import struct
from typing import Final, NamedTuple

from dref_django.core.commands import OP_ID_SIZE, Data
from dref_django.core.names import GROUP_SEPARATOR, LOGS
from dref_django.exceptions import InvalidValue

from .bounds import MARGIN, Bounds, Terms

PREFIX: Final = LOGS + ":"
"""The prefix that, with a log's name, forms the group of that log's entries."""
REGISTER: Final = LOGS + "s" + GROUP_SEPARATOR
"""The prefix that, with a log's name, names the entry that marks the log as existing. Listing these reads no pages."""
FORMAT: Final = 1
PAGE_SIZE: Final = 8192
"""The most bytes of a page, unless it has only one event."""
NO_KEY: Final = bytes(OP_ID_SIZE)

NUMBER: Final = struct.Struct(">Q")
HEADER: Final = struct.Struct(">I8sqB")
"""The header of a record: the size of its value, its idempotency key, its time and its codec."""
TRAILER: Final = struct.Struct(">8s12QB")
EMPTY_SIZE: Final = NUMBER.size + TRAILER.size

CODECS: Final = {1: "msgpack", 2: "json"}
"""The codecs that a record names. Any other is 0, and left to the reader: stored data must not choose pickle."""

type Record = tuple[bytes, int, int, bytes]
"""Idempotency key, microseconds since 1970, codec, encoded value."""


def entry_name(log: str, part: str) -> str:
    return f"{PREFIX}{log}{GROUP_SEPARATOR}{part}"


def open_name(log: str) -> str:
    """Returns the name of the entry that holds the log's open page.

    This name sorts before those of the log's filed pages and index. PostgreSQL locks entries in the order of their
    names, so writers cannot deadlock.
    """
    return entry_name(log, "open")


def page_name(log: str, first: int) -> str:
    return entry_name(log, f"page:{first}")


def index_name(log: str, part: int) -> str:
    return entry_name(log, f"pages:{part}")


def filed_prefix(log: str) -> str:
    """Returns the prefix that the entry names of the log's filed pages and index share."""
    return entry_name(log, "page")


def log_of(name: str) -> str | None:
    """Returns the name of the log that the entry `name` belongs to, or None."""
    group, separator, _ = name.partition(GROUP_SEPARATOR)
    return group.removeprefix(PREFIX) if separator and group.startswith(PREFIX) else None


def damaged(log: str) -> InvalidValue:
    return InvalidValue(
        f"an entry of the log {log!r} is damaged, or was written by a newer release. Restore a backup, or delete the "
        "log."
    )


def packed(key: bytes, time: int, codec: int, value: bytes) -> bytes:
    return HEADER.pack(len(value), key, time, codec) + value


def key_of_start(time: int) -> bytes:
    """Encodes the minute of `time` as the idempotency key of position 0, which lies before a log's first event.

    Only logs with a `ttl` use it. From the minute, a later read can tell whether events may have expired since.
    """
    return NUMBER.pack(time // MARGIN)


def may_have_expired(ttl: int, earlier: bytes, later: bytes) -> bool:
    """Whether a log can have been created and have expired completely, unnoticed, between two times.

    Both are encoded by `key_of_start`. `earlier` is from the reader's position. `later` is when the current log was
    created, or now if there is none.
    """
    minutes = int.from_bytes(later) - int.from_bytes(earlier)
    return earlier != NO_KEY and 0 < 2 * ttl < minutes * MARGIN - MARGIN


class LogPage(NamedTuple):
    """One stored page of a log: the events `first` to `last`, and the log's state when the page was begun.

    The defaults describe a log that does not exist.
    """

    log: str
    last: int = 0
    body: bytes = b""
    """The records, the newest first."""
    key_before: bytes = NO_KEY
    """The key of the event before `first`, so that its position can be checked after the event is gone."""
    first: int = 1
    previous: int = 0
    """The first number of the page before this one; 0 if there is none."""
    oldest: int = 1
    """The event number before which all pages are removed."""
    cleared: int = 0
    """The last event that `clear()` has removed. Its page may still wait for deletion."""
    offset: int = 0
    """The bytes of all records before `first`."""
    terms: Terms = Terms()

    @classmethod
    def of(cls, log: str, data: Data | None) -> LogPage:
        if data is None:
            return cls(log)
        if isinstance(data, int) or len(data) < EMPTY_SIZE or data[-1] != FORMAT:
            raise damaged(log)
        end = len(data) - TRAILER.size
        key, first, previous, oldest, cleared, offset, *numbers, until, _ = TRAILER.unpack_from(data, end)
        (last,) = NUMBER.unpack_from(data)
        if not 1 <= oldest <= first <= last + 1:
            raise damaged(log)
        terms = Terms(Bounds(*numbers[:3]), Bounds(*numbers[3:]), until)
        return cls(log, last, data[NUMBER.size : end], key, first, previous, oldest, cleared, offset, terms)

    def stored(self) -> bytes:
        state = self.key_before, self.first, self.previous, self.oldest, self.cleared, self.offset
        bounds, former, until = self.terms
        return NUMBER.pack(self.last) + self.body + TRAILER.pack(*state, *bounds, *former, until, FORMAT)

    def records(self, start: int = 0) -> list[Record]:
        """Returns the log page's raw events from the event number `start` onwards, oldest first."""
        body, place, found = self.body, 0, []
        try:
            for _ in range(max(start, self.first), self.last + 1):
                size, key, time, codec = HEADER.unpack_from(body, place)
                place += HEADER.size + size
                found.append((key, time, codec, body[place - size : place]))
        except struct.error as error:
            raise damaged(self.log) from error
        if place > len(body) or (start <= self.first and place < len(body)):
            raise damaged(self.log)
        found.reverse()
        return found

    def since(self, start: int) -> tuple[bytes, list[Record]]:
        """Returns the idempotency key of the event before number `start`, and the page's raw events from `start` on."""
        records = self.records(start - 1)
        return (self.key_before, records) if start == self.first else (records[0][0], records[1:])

    @property
    def last_key(self) -> bytes:
        return self.since(self.last + 1)[0]
