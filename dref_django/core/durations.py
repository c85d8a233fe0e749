"""Reads and writes durations as people write them, such as "90d", "1h30m" and "5 min"."""

import re
from typing import Final

SECOND: Final = 1_000_000
_DAY: Final = 86_400 * SECOND
UNITS: Final = {
    **dict.fromkeys(("ms", "msec", "millisecond", "milliseconds"), 1000),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), SECOND),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60 * SECOND),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600 * SECOND),
    **dict.fromkeys(("d", "day", "days"), _DAY),
    **dict.fromkeys(("w", "wk", "week", "weeks"), 7 * _DAY),
    **dict.fromkeys(("y", "yr", "year", "years"), 365 * _DAY),
}
"""The length of each unit in microseconds. There is none for a month, which has no fixed length."""
EXAMPLES: Final = 'A duration may have units: "90s", "5 min", "1h30m", "90d"'

_PART: Final = re.compile(r"([0-9]{1,15})(?:\.([0-9]{1,30}))?\s*([A-Za-z]+)")
_DURATION: Final = re.compile(rf"{_PART.pattern}(?:,?\s*{_PART.pattern})*")


def microseconds_of(text: str) -> int | None:
    """Parses a duration such as "1h30m" to microseconds, or returns None. "1M" gives None, as it may mean a month."""
    if not _DURATION.fullmatch(text):
        return None
    total = 0
    for whole, fraction, unit in _PART.findall(text):
        if unit == "M" or unit.lower() not in UNITS:
            return None
        scale = 10 ** len(fraction)  # whole numbers, since no float equals 1.1
        total += (int(whole + fraction) * UNITS[unit.lower()] + scale // 2) // scale
    return total


def duration_text(microseconds: int) -> str:
    """Formats microseconds as a person would type them: "400ms", "1h 30m", "-2d". Drops fractions of a millisecond."""
    rest = abs(microseconds)
    parts = []
    for unit in ("d", "h", "m", "s", "ms"):
        count, rest = divmod(rest, UNITS[unit])
        if count:
            parts.append(f"{count}{unit}")
    sign = "-" if microseconds < 0 else ""
    return sign + (" ".join(parts) or "0s")


def largest_unit(microseconds: int) -> tuple[int, str]:
    """Converts microseconds, a multiple of 1000, to (count, unit) in the largest unit up to days that divides them."""
    unit = next(unit for unit in ("d", "h", "m", "s", "ms") if microseconds % UNITS[unit] == 0)
    return microseconds // UNITS[unit], unit
