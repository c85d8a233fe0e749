"""Distinguishes a damaged write-ahead log from one that ends in a torn write, before SQLite opens it.

SQLite silently treats a frame with a wrong checksum as the end of its log. This is correct after a crash in the middle
of a write. But if bits were flipped earlier in the log, SQLite discards transactions that were durable, and a Raft node
must not lose those.

Every transaction is synced before the next is written, so the frames after a torn frame belong to at most one
transaction. Two transactions there prove damage. They show as two commit marks, or as one page twice, since each
transaction writes a page once. Damage within the very last transaction cannot be distinguished from a torn write.

The format: https://www.sqlite.org/fileformat2.html#the_write_ahead_log
"""

import struct
import sys
from array import array
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

MAGIC: Final = 0x377F0682
"""The first word of a write-ahead log. Its lowest bit is also set if the checksums use big-endian words."""
VERSION: Final = 3007000
PAGE_SIZES: Final = frozenset(1 << power for power in range(9, 17))
_header = struct.Struct(">8I")
_frame = struct.Struct(">6I")
_MASK: Final = 0xFFFFFFFF

Sums = tuple[int, int]


class WalFrame(NamedTuple):
    page: int
    commit: int
    """Pages of the database after the transaction that this frame ends; 0 in its other frames."""
    salts: tuple[int, int]
    sums: Sums
    body: bytes
    """What the checksum covers: the first eight bytes of the frame's header, and the page."""


def find_damage(path: Path) -> str:
    """Describes the damage in the write-ahead log at `path`. Returns "" if SQLite may open it, or there is no log."""
    try:
        file = path.open("rb")
    except FileNotFoundError:
        return ""
    with file:
        head = file.read(_header.size)
        if len(head) < _header.size or not file.read(1):
            return ""  # nothing was committed into it
        file.seek(_header.size)
        magic, version, page_size, _, *salts, first, second = _header.unpack(head)
        big = bool(magic & 1)
        sums = checksum(head[:-8], big, (0, 0))
        if magic & ~1 != MAGIC or version != VERSION or page_size not in PAGE_SIZES or sums != (first, second):
            return "its header is damaged"  # not a torn write: the header is synced before any frame is written
        return _find_two_transactions(_frames(file, page_size), (salts[0], salts[1]), sums, big)


def _find_two_transactions(frames: Iterator[WalFrame], salts: tuple[int, int], sums: Sums, big: bool) -> str:
    for number, frame in enumerate(frames, 1):
        sums = checksum(frame.body, big, sums)
        if frame.salts == salts and frame.sums == sums and frame.page:
            continue
        commits, pages = 0, set()
        for place, later in enumerate((frame, *frames)):
            # One flipped bit leaves one of the two salts as it was.
            if later.salts[0] != salts[0] and later.salts[1] != salts[1]:
                continue
            commits += bool(later.commit)
            if commits > 1 or later.page in pages:
                return f"frame {number} is damaged, and frame {number + place} was written long after it"
            pages.add(later.page)
    return ""


def _frames(file: BinaryIO, page_size: int) -> Iterator[WalFrame]:
    while len(data := file.read(_frame.size + page_size)) == _frame.size + page_size:
        page, commit, salt, other_salt, first, second = _frame.unpack_from(data)
        yield WalFrame(page, commit, (salt, other_salt), (first, second), data[:8] + data[_frame.size :])


def checksum(data: bytes, big: bool, sums: Sums) -> Sums:
    """Returns SQLite's running checksum, continued from `sums` over the pairs of 32-bit words in `data`."""
    words = array("I", data)
    if big == (sys.byteorder == "little"):
        words.byteswap()
    first, second = sums
    pairs = iter(words)
    for one, other in zip(pairs, pairs, strict=True):
        first = (first + one + second) & _MASK
        second = (second + other + first) & _MASK
    return first, second
