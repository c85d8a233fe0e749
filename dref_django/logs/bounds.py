"""The retention limits of a log, and how a deploy changes them."""

from functools import reduce
from typing import Any, Final, NamedTuple

from dref_django.core.clock import seconds
from dref_django.core.commands import INT_MAX
from dref_django.core.parsing import as_number

SECOND: Final = 1_000_000
GRACE: Final = 7 * 86_400 * SECOND
"""Microseconds for which events stay stored after the limits were lowered, so that the deploy can be undone."""
MARGIN: Final = 60 * SECOND
"""Microseconds that may pass between reading the open page's expiry time and the append that relies on it."""
FEWEST_BYTES: Final = 1000


class Bounds(NamedTuple):
    """A log's retention limits. An event is kept while it is within all of them. 0 means no limit."""

    keep: int = 0
    max_bytes: int = 0
    ttl: int = 0
    """How long events are kept, in microseconds. 0 means no limit."""

    def __str__(self) -> str:
        shown = {"keep": self.keep, "max_bytes": self.max_bytes, "ttl": self.ttl / SECOND}
        return ", ".join(f"{option}={value:.15g}" for option, value in shown.items() if value)

    def widened(self, other: Bounds) -> Bounds:
        """Returns the tightest limits that keep every event that `self` or `other` keeps."""
        return Bounds(*(max(pair) if all(pair) else 0 for pair in zip(self, other, strict=True)))

    def covers(self, other: Bounds) -> bool:
        return self.widened(other) == self


DEFAULT: Final = Bounds(keep=10_000)


class Terms(NamedTuple):
    """The retention limits that a log stores: the current ones and, for a grace period, the wider former ones."""

    bounds: Bounds = DEFAULT
    """The limits of the latest declaration."""
    former: Bounds = Bounds()
    until: int = 0
    """The time, in microseconds since 1970, up to which events within `former` stay stored too. 0: no former limits."""

    @property
    def in_force(self) -> list[Bounds]:
        """The log's current retention limits, and its former ones if still stored, even after their grace period.

        Trimming removes an event only if it is outside both.
        """
        return [self.bounds, self.former] if self.until else [self.bounds]

    @property
    def ttl(self) -> int:
        return reduce(Bounds.widened, self.in_force).ttl

    def under(self, declared: Bounds | None, now: int) -> Terms:
        """Returns the retention limits to store when a writer declares `declared`. None keeps the current limits."""
        bounds = declared or self.bounds
        earlier = self.in_force if now < self.until else [self.bounds]
        wider = [each for each in earlier if not bounds.covers(each)]
        if not wider:
            return Terms(bounds)
        return Terms(bounds, reduce(Bounds.widened, wider), now + GRACE if self.bounds in wider else self.until)


def declared_bounds(name: str, keep: Any, max_bytes: Any, ttl: Any) -> Bounds | None:
    """Validates a log's options and returns them as `Bounds`, or None if none is given. Raises ValueError."""
    where = f"of the log {name!r}"
    if keep is not None:
        keep = whole_number(f"keep {where}", keep, 1, "keep=100_000 (for an age, use ttl=)")
    if max_bytes is not None:
        max_bytes = whole_number(f"max_bytes {where}", max_bytes, FEWEST_BYTES, "max_bytes=50_000_000")
    if ttl is not None:
        ttl = round(seconds(f"ttl {where}", ttl, 0.001) * SECOND)
    bounds = Bounds(keep or 0, max_bytes or 0, ttl or 0)
    return bounds if any(bounds) else None


def whole_number(what: str, given: Any, least: int, example: str) -> int:
    number = as_number(given)
    if type(number) is not int or not least <= number <= INT_MAX:
        raise ValueError(f"{what} must be a whole number, {least} or more, as in {example}, not {given!r}")
    return number
