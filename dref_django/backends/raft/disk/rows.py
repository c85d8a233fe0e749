"""The tables of a node's file. Each row carries a checksum, so that changed rows are found."""

import io
import sqlite3
from collections.abc import Sequence
from typing import Final
from zlib import crc32

from dref_django.backends.raft.core.messages import EntryKind, HardState, LogEntry, Members, Snapshot

LAYOUT: Final = 1
APPLICATION: Final = 0x64726566  # "dref"

_SCHEMA: Final = (
    "CREATE TABLE meta (key TEXT PRIMARY KEY, value BLOB NOT NULL, checksum INTEGER NOT NULL) WITHOUT ROWID",
    """CREATE TABLE state (
        id INTEGER PRIMARY KEY, term INTEGER NOT NULL, vote TEXT NOT NULL, committed INTEGER NOT NULL,
        last INTEGER NOT NULL, checksum INTEGER NOT NULL
    )""",
    """CREATE TABLE log (
        position INTEGER PRIMARY KEY, term INTEGER NOT NULL, kind INTEGER NOT NULL, data BLOB NOT NULL,
        checksum INTEGER NOT NULL
    )""",
    """CREATE TABLE snapshot (
        id INTEGER PRIMARY KEY, position INTEGER NOT NULL, term INTEGER NOT NULL, members BLOB NOT NULL,
        pieces INTEGER NOT NULL, checksum INTEGER NOT NULL
    )""",
    """CREATE TABLE piece (
        position INTEGER NOT NULL, number INTEGER NOT NULL, data BLOB NOT NULL, checksum INTEGER NOT NULL,
        PRIMARY KEY (position, number)
    )""",
)


class Damaged(Exception):
    """The node's database file is corrupt, incomplete, or not a dref_django file."""


class NewerLayout(Exception):
    """The node's database file has a newer format than this release of dref_django can read."""


ROWS_PER_STATEMENT: Final = 100
PIECE: Final = 256 << 10
"""The maximum number of a snapshot's bytes in one row."""


def _checksum(data: object, *fields: object) -> int:
    """Returns the checksum of one row. A damaged row may contain values of any type."""
    return crc32(data, crc32(repr(fields).encode())) if isinstance(data, bytes) else -1


def create(connection: sqlite3.Connection) -> None:
    for statement in _SCHEMA:
        connection.execute(statement)
    connection.execute(f"PRAGMA application_id = {APPLICATION}")
    connection.execute(f"PRAGMA user_version = {LAYOUT}")
    connection.execute("INSERT INTO state VALUES (1, 0, '', 0, 0, ?)", (_checksum(b"", 0, "", 0, 0),))


def check_layout(connection: sqlite3.Connection) -> None:
    """Checks the file's application id and layout version, and runs SQLite's `quick_check` for corruption."""
    (application,) = connection.execute("PRAGMA application_id").fetchone()
    (layout,) = connection.execute("PRAGMA user_version").fetchone()
    (verdict,) = connection.execute("PRAGMA quick_check(1)").fetchone()
    if application != APPLICATION:
        raise Damaged("it is not a dref_django file")
    if verdict != "ok":
        raise Damaged(verdict)
    if layout > LAYOUT:
        raise NewerLayout(
            f"it has layout {layout}, written by a later version of dref_django; this one reads layout {LAYOUT}. "
            "Install that version again."
        )
    if layout < 1:
        raise Damaged(f"layout {layout} does not exist")


# --- metadata ------------------------------------------------------------------------------------------------------


def put_meta(connection: sqlite3.Connection, key: str, value: bytes) -> None:
    connection.execute("INSERT OR REPLACE INTO meta VALUES (?, ?, ?)", (key, value, _checksum(value, key)))


def get_meta(connection: sqlite3.Connection, key: str) -> bytes | None:
    row = connection.execute("SELECT value, checksum FROM meta WHERE key = ?", (key,)).fetchone()
    if row is None:
        return None
    value, checksum = row
    if checksum != _checksum(value, key):
        raise Damaged(f"the row of {key!r} was changed")
    found: bytes = value
    return found


# --- term, vote, commit index, and where the log ends --------------------------------------------------------------


def put_state(connection: sqlite3.Connection, state: HardState, last: int) -> None:
    fields = state.term, state.vote, state.commit, last
    connection.execute(
        "UPDATE state SET term = ?, vote = ?, committed = ?, last = ?, checksum = ? WHERE id = 1",
        (*fields, _checksum(b"", *fields)),
    )


def read_state(connection: sqlite3.Connection) -> tuple[HardState, int]:
    found = connection.execute("SELECT term, vote, committed, last, checksum FROM state").fetchall()
    if len(found) != 1:
        raise Damaged(f"there are {len(found)} rows of term and vote")
    term, vote, commit, last, checksum = found[0]
    if checksum != _checksum(b"", term, vote, commit, last):
        raise Damaged("term and vote were changed")
    return HardState(term, vote, commit), last


# --- the log -------------------------------------------------------------------------------------------------------


def append_entries(connection: sqlite3.Connection, entries: Sequence[LogEntry]) -> None:
    """Inserts Raft log entries, many per statement, as each statement releases the GIL, which is slow to regain."""
    for start in range(0, len(entries), ROWS_PER_STATEMENT):
        some = entries[start : start + ROWS_PER_STATEMENT]
        places = ", ".join(["(?, ?, ?, ?, ?)"] * len(some))
        connection.execute(f"INSERT INTO log VALUES {places}", [value for entry in some for value in _entry_row(entry)])  # noqa: S608


def _entry_row(entry: LogEntry) -> tuple[int, int, int, bytes, int]:
    index, term, kind, data = entry.index, entry.term, int(entry.kind), entry.data
    return index, term, kind, data, _checksum(data, index, term, kind)


def read_entries(connection: sqlite3.Connection) -> list[LogEntry]:
    kinds = {int(kind): kind for kind in EntryKind}
    entries: list[LogEntry] = []
    last = 0
    for index, term, kind, data, checksum in connection.execute("SELECT * FROM log ORDER BY position"):
        if checksum != _checksum(data, index, term, kind):
            raise Damaged(f"entry {index} was changed")
        if entries and index != last + 1:
            raise Damaged(f"entry {last + 1} is missing")
        last = index
        entries.append(LogEntry(index, term, kinds[kind], data))
    return entries


# --- the snapshot --------------------------------------------------------------------------------------------------


def pieces_of(snapshot: Snapshot) -> int:
    """Returns the number of rows that the snapshot's data needs."""
    return -(-len(snapshot.data) // PIECE)


def put_piece(connection: sqlite3.Connection, snapshot: Snapshot, number: int) -> None:
    """Writes a piece of a snapshot. It takes effect with `put_snapshot`, in the same transaction or a later one."""
    data = snapshot.data[number * PIECE : (number + 1) * PIECE]
    values = snapshot.index, number, data, _checksum(data, snapshot.index, number)
    connection.execute("INSERT OR REPLACE INTO piece VALUES (?, ?, ?, ?)", values)


def put_snapshot(connection: sqlite3.Connection, snapshot: Snapshot) -> None:
    """Makes this snapshot the current one. Its pieces must be written already."""
    index, term, pieces = snapshot.index, snapshot.term, pieces_of(snapshot)
    encoded = snapshot.members.encode()
    connection.execute(
        "INSERT OR REPLACE INTO snapshot VALUES (1, ?, ?, ?, ?, ?)",
        (index, term, encoded, pieces, _checksum(encoded, index, term, pieces)),
    )


def read_snapshot(connection: sqlite3.Connection) -> Snapshot | None:
    found = connection.execute("SELECT position, term, members, pieces, checksum FROM snapshot").fetchall()
    if not found:
        return None
    index, term, members, pieces, checksum = found[0]
    intact = len(found) == 1 and checksum == _checksum(members, index, term, pieces)
    parts = connection.execute(
        "SELECT number, data, checksum FROM piece WHERE position = ? AND number < ? ORDER BY number", (index, pieces)
    )
    data, there = io.BytesIO(), 0
    for number, piece, checksum in parts:
        if number != there or checksum != _checksum(piece, index, number):
            break
        there += 1
        data.write(piece)
    if not intact or there != pieces:
        raise Damaged("the snapshot was changed")
    return Snapshot(index, term, Members.decode(members), data.getvalue())


def drop_some(connection: sqlite3.Connection, snapshot: int, keep_from: int) -> bool:
    """Deletes some obsolete rows: log entries before `keep_from`, and pieces of snapshots other than `snapshot`.

    Returns whether there may be more.
    """
    room, last = 4 * PIECE, None
    sizes = "SELECT position, length(data) FROM log WHERE position < ? ORDER BY position LIMIT 1000"
    for position, size in connection.execute(sizes, (keep_from,)):
        last, room = position, room - size
        if room <= 0:
            break
    connection.execute("DELETE FROM log WHERE position <= ?", (last or 0,))
    pieces = "DELETE FROM piece WHERE rowid IN (SELECT rowid FROM piece WHERE position <> ? LIMIT 4)"
    return bool(connection.execute(pieces, (snapshot,)).rowcount) or last is not None


def check_whole(state: HardState, last: int, snapshot: tuple[int, int], entries: Sequence[LogEntry]) -> None:
    """Checks that hard state, snapshot (index, term) and log are consistent. Raises `Damaged`."""
    index, term = snapshot
    end = entries[-1].index if entries else index
    if end != last:
        raise Damaged(f"the log ends at {end} and not at {last}")
    if entries:
        first = entries[0].index
        if first > index + 1 or end < index:
            raise Damaged(f"the log from {first} to {end} is not contiguous with the snapshot at {index}")
        if first <= index and entries[index - first].term != term:
            raise Damaged(f"entry {index} and the snapshot of it have different terms")
    if state.commit > last:
        raise Damaged(f"the log ends at {last}, though {state.commit} was committed")
