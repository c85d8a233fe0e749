"""The sliding window algorithm of rate limits (the command `Take`): never more than `limit` in any span of `period`.

The functions here are pure, and the Lua and SQL versions follow them. An entry holds a flat JSON array of triples
(period, end, count), times in milliseconds: `count` was taken, and counts in the window of this period until `end`.
`take` does this:

1. It drops the triples that have ended.
2. If a window's sum plus the cost exceeds its limit, it refuses, and nothing is written.
3. Else it appends a triple for each window, with end = now + period + 1. That triple absorbs those of its period that
   end in the same sixteenth of the period, so a window has 18 triples at most, and room returns up to a sixteenth late.
   It also absorbs those that end later, which exist only after the clock was set back.

Triples of other periods stay until they end: during a deploy, two releases may use one name with different windows.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from dref_django.core.commands import Data, Window

SLICES: Final = 16
"""The number of equal slices of a period. Counts that end in the same slice are merged into one."""

_TRIPLE: Final = rb"[1-9][0-9]{0,11},[1-9][0-9]{0,12},[1-9][0-9]{0,14}"  # short enough for the doubles of Lua
_STORED: Final = re.compile(rb"\[%b(?:,%b)*\]" % (_TRIPLE, _TRIPLE))


class WindowTally(NamedTuple):
    """An amount, `taken`, that counts against a rate limit until the time `end`. `period` is the length of the limit's
    window. Times are in milliseconds."""

    period: int
    end: int
    taken: int


class Room(NamedTuple):
    """How much of a rate limit is left in one window."""

    remaining: int
    wait: int
    """Microseconds until the cost fits; 0 if it fits now."""


class TakeResult(NamedTuple):
    remaining: int
    """What is left in the tightest window after this decision."""
    wait: int = 0
    """Microseconds until the cost fits. If 0, the call was counted, and the entry gets `data` and `deadline`."""
    data: bytes = b""
    deadline: int = 0


def take(data: Data | None, cost: int, windows: Sequence[Window], now: int) -> TakeResult:
    """Decides whether a rate limit has room for `cost` in all windows at `now` (microseconds).

    If so, the result has the new data to store. Raises ValueError if `data` is not in this function's format.
    """
    tallies = read_tallies(data, now)
    rooms = [room_in(window, tallies, now, cost) for window in windows]
    remaining = min(room.remaining for room in rooms)
    if remaining < cost:
        return TakeResult(remaining, max(room.wait for room in rooms))
    for window in windows:
        tallies = _counted(tallies, window.period // 1000, cost, now // 1000)
    stored = b"[%b]" % b",".join([b"%d,%d,%d" % tally for tally in tallies])
    return TakeResult(remaining - cost, 0, stored, max(map(_slice_end, tallies)) * 1000)


def read_tallies(data: Data | None, now: int) -> list[WindowTally]:
    """Returns the uses of a rate limit that still count at `now` (microseconds). Raises ValueError for bad `data`."""
    if data is None:
        return []
    if isinstance(data, int) or not _STORED.fullmatch(data):
        raise ValueError(f"invalid rate limit data: {data!r:.50}")
    numbers = map(int, data[1:-1].split(b","))
    return [WindowTally(*triple) for triple in zip(numbers, numbers, numbers, strict=True) if triple[1] * 1000 > now]


def room_in(window: Window, tallies: Sequence[WindowTally], now: int, cost: int = 1) -> Room:
    """Returns how many uses a rate limit still allows in `window`, and the wait until it allows `cost` uses."""
    remaining, wait, period = window.limit, 0, window.period // 1000
    for tally in reversed(tallies):
        if tally.period == period:
            remaining -= tally.taken
            if remaining < cost and not wait:
                wait = tally.end * 1000 - now
    return Room(max(remaining, 0), wait)


def _counted(tallies: Sequence[WindowTally], period: int, cost: int, now: int) -> list[WindowTally]:
    end = now + period + 1
    newest = end * SLICES // period
    kept = []
    for tally in tallies:
        if tally.period == period and tally.end * SLICES // period >= newest:
            cost += tally.taken
        else:
            kept.append(tally)
    return [*kept, WindowTally(period, end, cost)]


def _slice_end(tally: WindowTally) -> int:
    """Returns when a rate limit's count expires, rounded up to 1/16 of its period to spare PostgreSQL index updates."""
    following = tally.end * SLICES // tally.period + 1
    return (following * tally.period + SLICES - 1) // SLICES
