"""Reads rates as people write them, such as "100/hour", "10/5m" and "5 per minute"."""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from dref_django.core.clock import Duration
from dref_django.core.commands import MAX_LIMIT, MAX_PERIOD, Window
from dref_django.core.durations import SECOND, UNITS, largest_unit, microseconds_of
from dref_django.core.parsing import as_seconds, bare

Rate = str | tuple[int, Duration]

MOST_RATES: Final = 8
"""The most rates that one limit may have. Each rate makes the entry of every key longer."""

_UNEVEN: Final = {
    **dict.fromkeys(("mo", "mon", "month", "months"), "30d"),
    **dict.fromkeys(("y", "yr", "year", "years"), "365d"),
}
"""Rejected units, each with the period to suggest instead. Libraries disagree: REST framework reads "month" as a
minute, and `limits` reads a year as 360 days."""

_RATE: Final = re.compile(
    r"""
    (?P<count> [0-9]{1,20} (?:_[0-9]{3}){0,5} )
    \s* (?: r | reqs? | requests? | calls? | times? | tries | attempts? )?
    \s* (?: / | per | every | each | in | an?\s )
    \s* (?P<times> [0-9]{1,15} (?:\.[0-9]{1,2})? )?  # not "1.500", which is 1500 in some countries
    \s* (?P<unit> [a-z]* )
    (?P<more> (?(times) (?<=[a-z]) (?: \s* [0-9]{1,15} \s* [a-z]+ )+ ) )?  # the rest of "1h30m"
    """,
    re.VERBOSE | re.IGNORECASE,
)
_BETWEEN: Final = re.compile(r"[,;|\r\n]")
_EXAMPLES: Final = 'Write a whole number without separators, and a period: "1000/hour", "10/5m" or "5 per minute"'


def windows_of(rates: Iterable[Rate]) -> tuple[Window, ...]:
    """Parses rates like "5/m" into (period, limit) pairs, shortest period first. Raises ValueError if invalid.

    If several rates have the same period, only the lowest limit is kept.
    """
    limits: dict[int, int] = {}
    for rate in rates:
        for period, limit in _of_text(rate) if isinstance(rate, str) else [_of_pair(rate)]:
            limits[period] = min(limit, limits.get(period, limit))
    if not 1 <= len(limits) <= MOST_RATES:
        raise ValueError(f'a limit needs 1 to {MOST_RATES} rates, such as "5/m", "100/d"; it has {len(limits)}')
    return tuple(Window(*each) for each in sorted(limits.items()))


def spelt(window: Window) -> str:
    """Formats a window as a rate, such as "10/5m"."""
    times, unit = largest_unit(window.period)
    return f"{window.limit}/{'' if times == 1 else times}{unit}"


def is_rate(text: str) -> bool:
    """Whether `text` is a rate in a supported unit, or a list such as "5/m, 100/d" whose first item is one.

    Text without a unit, such as "7/3", may well be a name.
    """
    match = _RATE.fullmatch(_BETWEEN.split(text)[0].strip())
    return match is not None and match["unit"].lower() in UNITS.keys() - _UNEVEN


@lru_cache(maxsize=256)  # a limit may be made for each request
def _of_text(text: str) -> tuple[Window, ...]:
    parts = [bare(part) for part in _BETWEEN.split(bare(text))]
    return tuple(_of_part(part, text) for part in [part for part in parts if part] or [""])


def _of_part(part: str, text: str) -> Window:
    match = _RATE.fullmatch(part)
    if match is None or not (match["times"] or match["unit"]):
        raise ValueError(f"{text!r} is not a rate. {_EXAMPLES}")
    count, unit = int(match["count"]), match["unit"].lower()
    if match["unit"] == "M":
        raise ValueError(f'{text!r}: "M" may mean minute or month. Write "{count}/minute" or "{count}/30d"')
    if unit in _UNEVEN:
        raise ValueError(f'{text!r}: a {match["unit"]} has no fixed length. Write days: "{count}/{_UNEVEN[unit]}"')
    units = match["unit"] + (match["more"] or "")
    period = microseconds_of((match["times"] or "1") + (units or "s"))
    if period is None:
        raise ValueError(f"{text!r}: {units!r} is not one of second, minute, hour, day or week. {_EXAMPLES}")
    return _checked(text, count, period)


def _of_pair(rate: object) -> Window:
    match rate:
        case (int(count), period):
            seconds = as_seconds(period)
            if isinstance(seconds, int | float) and abs(seconds) < MAX_PERIOD:
                return _checked(rate, count, round(seconds * SECOND))
    raise ValueError(
        f'a rate must be a string such as "5/m", or a count and a period in seconds such as (5, 60), not {rate!r}'
    )


def _checked(rate: object, count: int, period: int) -> Window:
    if not 0 <= count <= MAX_LIMIT:
        raise ValueError(f"{rate!r}: the count must be from 0 to {MAX_LIMIT:,}")
    if not 0 < period <= MAX_PERIOD or period % 1000:
        raise ValueError(f'{rate!r}: the period must be whole milliseconds, from 1 ms to ten years, as in "10/5m"')
    return Window(period, count)
