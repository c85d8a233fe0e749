"""Parses the lengths of time that describe a series, such as "10s" and "90d"."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from dref_django.core.clock import MAX_SECONDS
from dref_django.core.durations import SECOND, largest_unit
from dref_django.core.parsing import as_seconds

DAY: Final = 86_400

MOST_RESOLUTIONS: Final = 8
MOST_BUCKETS: Final = 600_000
"""The most buckets in one resolution: enough for the minutes of a year."""


class Resolution(NamedTuple):
    """One resolution of a series: buckets that are `step` seconds long, and are kept for `keep` seconds."""

    step: int
    keep: int


def span(what: str, given: Any) -> int:
    """Converts the duration that a user gave for the option `what` to whole seconds. Raises ValueError."""
    seconds = as_seconds(given)
    is_number = isinstance(seconds, int | float) and not isinstance(seconds, bool)
    if not is_number or not 1 <= seconds < MAX_SECONDS or seconds % 1:
        raise ValueError(
            f'{what} must be whole seconds, from 1 s to 68 years, as in "10s", "5m", "24h", "90d", "4w", "1y" or a '
            f"timedelta, not {given!r}"
        )
    return int(seconds)


def spelt(seconds: int) -> str:
    """Formats seconds as a duration such as "5m", which `span` can read back."""
    number, unit = largest_unit(seconds * SECOND)
    return f"{number}{unit}"


def resolutions_of(name: str, keep: Any) -> tuple[Resolution, ...]:
    """Parses the `keep` option of a series into resolutions, finest step first. Raises ValueError."""
    where = f"keep of the series {name!r}"
    if not isinstance(keep, Mapping) or not 1 <= len(keep) <= MOST_RESOLUTIONS:
        raise ValueError(
            f'{where} must be a dict of 1 to {MOST_RESOLUTIONS} steps and how long each is kept, such as {{"1m": "1d", '
            f'"1h": "90d"}}, not {keep!r}'
        )
    found: dict[int, Resolution] = {}
    for step, time in keep.items():
        each = Resolution(span(f"{where}: a step", step), span(f"{where}: the time for {step!r}", time))
        if each.step in found:
            raise ValueError(f"{where} has the step {spelt(each.step)} twice")
        if each.keep < each.step:
            raise ValueError(f"{where}: {step!r} is kept for only {time!r}. The step comes first, then the longer time")
        if each.keep // each.step > MOST_BUCKETS:
            raise ValueError(
                f"{where}: {step!r} for {time!r} makes {each.keep // each.step:,} buckets, but at most "
                f"{MOST_BUCKETS:,} are allowed. Use a longer step for that time"
            )
        found[each.step] = each
    return tuple(sorted(found.values()))
