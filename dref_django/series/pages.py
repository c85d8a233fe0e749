"""The stored form of a series: pages of 60 buckets, named by their step and time. See docs/internals/format.md."""

import re
from decimal import Decimal
from typing import Any, Final, NamedTuple

import msgpack

from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core.codecs import get_codec
from dref_django.core.commands import Data, Reply, Write
from dref_django.core.names import GROUP_SEPARATOR, RESERVED
from dref_django.core.store.splices import make_splice
from dref_django.exceptions import InvalidValue

from .buckets import EXACT, Bucket, places_of

PREFIX: Final = RESERVED + "series:"
"""The prefix of the names of series entries. The prefix plus a series' name is the group of that series' entries."""
SIZE: Final = 60
"""Buckets per page."""
CODEC: Final = get_codec("msgpack")
_NAME: Final = re.compile(rf"{re.escape(PREFIX)}(.+){GROUP_SEPARATOR}([0-9]+):([0-9]+)")

type Slots = list[Any]
"""The buckets of a page as they are stored, None where there is none. Only those that are needed get unpacked."""


class SeriesPage(NamedTuple):
    series: str
    step: int
    number: int

    @property
    def name(self) -> str:
        return entry_name(self.series, f"{self.step}:{self.number}")

    @property
    def start(self) -> int:
        return self.number * SIZE * self.step

    @property
    def end(self) -> int:
        return self.start + SIZE * self.step


def entry_name(series: str, part: str) -> str:
    return f"{PREFIX}{series}{GROUP_SEPARATOR}{part}"


def series_of(name: str) -> str | None:
    """Returns the name of the series that the entry `name` belongs to, or None."""
    group, separator, _ = name.partition(GROUP_SEPARATOR)
    return group.removeprefix(PREFIX) if separator and group.startswith(PREFIX) else None


def page_named(name: str) -> SeriesPage | None:
    match = _NAME.fullmatch(name)
    return match and SeriesPage(match[1], int(match[2]), int(match[3]))


def pages_between(series: str, step: int, start: int, end: int) -> list[SeriesPage]:
    """Returns the entries that hold a series' buckets of `step` seconds for the time from `start` to before `end`."""
    length = SIZE * step
    return [SeriesPage(series, step, number) for number in range(max(start, 0) // length, (end - 1) // length + 1)]


def decoded(name: str, data: Data) -> Any:
    try:
        return CODEC.decode(data) if isinstance(data, bytes) else data
    except (InvalidValue, ValueError) as error:
        raise damaged(name) from error


def damaged(name: str) -> InvalidValue:
    return InvalidValue(
        f"the entry {name.partition(GROUP_SEPARATOR)[2]!r} of the series {series_of(name)!r} is damaged, or was "
        "written by a newer release. Restore a backup, or delete the series."
    )


def slots_of(page: SeriesPage, data: Data | None) -> Slots:
    slots = [None] * SIZE if data is None else decoded(page.name, data)
    if not isinstance(slots, list) or len(slots) != SIZE:
        raise damaged(page.name)
    return slots


def unpacked(slot: Any) -> Bucket | None:
    if slot is None:
        return None
    if len(slot) == 4:
        return tuple(slot)
    count, total, least, most, places = slot
    return count, EXACT.scaleb(total, -places), EXACT.scaleb(least, -places), EXACT.scaleb(most, -places)


def packed(bucket: Bucket) -> list[Any]:
    """Returns a bucket's stored form. Decimals become integers and a scale, under half the size of strings."""
    count, *numbers = bucket
    if type(numbers[0]) is not Decimal:
        return [*bucket]
    places = max(map(places_of, numbers))
    return [count, *(int(EXACT.scaleb(number, places)) for number in numbers), places]


def replacement(name: str, read: Reply, value: Any, ttl: int) -> Write:
    """Returns a compare-and-set that replaces the entry `name`, as seen in `read`, with `value`.

    The entry expires after `ttl` seconds, or keeps its remaining time if that is longer.
    """
    try:
        data: bytes = msgpack.packb(value)  # the codec would check each number first
    except OverflowError:
        data = CODEC.encode(value)
    splice = make_splice(read.data, data) if isinstance(read.data, bytes) else None
    left = max(ttl * 1_000_000, read.left or 1)
    return Write(name, splice or data, read.expected_version, left, new_idempotency_key())
