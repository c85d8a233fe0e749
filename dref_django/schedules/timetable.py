"""Computes when a schedule is due: at a fixed interval (`Every`), or by a cron expression in a time zone (`Cron`).

An occurrence is a moment in UTC, so it is unique. When local time changes (daylight saving time):

- A schedule for every hour (`*`, `*/1` or `0-23`) follows elapsed time: it runs in both passes of a repeated hour.
- Other times are due once per day: a repeated time at its first pass, a skipped time right after the clock change.
"""

from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from django.conf import settings
lazy from cronsim import CronSim

from dref_django.core import clock
from dref_django.core.parsing import bare

from .cron_line import doubts, read_line, without_needless_steps
from .crontab import Crontab, fields_of

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
SHORTEST: Final = 1.0
"""The shortest period, in seconds."""
LONGEST_FOLD: Final = timedelta(hours=3)
"""An upper bound on how far a time zone sets its clocks back."""


class Every:
    """A timetable with a fixed interval, counted from 1970 in UTC, so it is the same on every host and restart."""

    def __init__(self, seconds: float) -> None:
        self._step = timedelta(seconds=seconds)
        self.key = f"every {seconds:g} s"
        """A string that is equal for equal timetables, in every process."""
        self.words = f"Every {_in_words(self._step)}"

    def next(self, after: datetime) -> datetime:
        """Returns the first due time after `after`, in UTC."""
        return self.last(after) + self._step

    def last(self, until: datetime) -> datetime:
        """Returns the latest due time at or before `until`."""
        return until - (until - EPOCH) % self._step


def _in_words(period: timedelta) -> str:
    """Formats a period like "1 day 3 h". `str()` would give "3:00:00", which reads like a time of day."""
    parts = {
        "day" if period.days == 1 else "days": period.days,
        "h": period.seconds // 3600,
        "min": period.seconds // 60 % 60,
        "s": period.total_seconds() % 60,
    }
    return " ".join(f"{count:g} {unit}" for unit, count in parts.items() if count)


class Cron:
    """A timetable for a cron expression of five or six fields.

    Raises ValueError if the expression is invalid, and ImportError if cronsim is not installed.
    `both_days`: the day of the month and the day of the week must both match, as in Celery. In cron one is enough.
    cronsim gets only naive local times: it may loop forever in time zones whose clocks change by half an hour.
    """

    def __init__(self, expression: str, zone: tzinfo, *, both_days: bool = False) -> None:
        from cronsim import CronSim, CronSimError
        from cronsim.explain import Expression

        try:
            read = CronSim(expression, EPOCH.replace(tzinfo=None))
        except CronSimError as error:
            order = " (the first of six fields is the second)" if len(expression.split()) == 6 else ""
            raise ValueError(f"{expression!r} is not a valid cron expression: {error}{order}") from error
        self._both_days = both_days and not read.day_and
        explanation = Expression(read.parts)
        explanation.day_and |= self._both_days
        self.words = f"{explanation.explain()} ({zone})"
        self.key = f"{expression} {zone}" + (" both days" if self._both_days else "")
        self.doubts = doubts(expression)
        """Warnings about fields that probably do not mean what was intended."""
        self._expression = without_needless_steps(expression)
        self.zone = zone
        self._every_hour = len(CronSim(self._expression, read.dt).hours) == 24

    def next(self, after: datetime) -> datetime | None:
        """Returns the first due time after `after`, or None if there is none."""
        start = self._local(after)
        if self._is_set_back(after, after + LONGEST_FOLD):
            start -= LONGEST_FOLD  # these local times will repeat
        found: datetime | None = None
        for local in self._times(start):
            moments = self._moments(local)
            if found is not None and moments and moments[0] >= found:
                break
            later = [moment for moment in moments if moment > after]
            found = min([*later, found] if found else later, default=None)
        return found

    def last(self, until: datetime) -> datetime | None:
        start = self._local(until) + timedelta(seconds=1)
        if self._is_set_back(until - LONGEST_FOLD, until):
            start += LONGEST_FOLD  # these local times have already occurred once
        found: datetime | None = None
        for local in self._times(start, reverse=True):
            moments = self._moments(local)
            if found is not None and moments and moments[-1] <= found:
                break
            earlier = [moment for moment in moments if moment <= until]
            found = max([*earlier, found] if found else earlier, default=None)
        return found

    def _times(self, start: datetime, *, reverse: bool = False) -> Iterator[datetime]:
        from cronsim import CronSim

        times: CronSim = CronSim(self._expression, start, reverse=reverse)
        times.day_and |= self._both_days
        return times

    def _local(self, moment: datetime) -> datetime:
        return moment.astimezone(self.zone).replace(tzinfo=None)

    def _is_set_back(self, start: datetime, end: datetime) -> bool:
        before, after = (moment.astimezone(self.zone).utcoffset() for moment in (start, end))
        return before is not None and after is not None and after < before

    def _moments(self, local: datetime) -> list[datetime]:
        """Returns the UTC times at which this local time is due: one, or none or two when the clocks change."""
        first, second = (local.replace(tzinfo=self.zone, fold=fold).astimezone(UTC) for fold in (0, 1))
        if first == second:
            return [first]
        if first < second:  # the clock is set back
            return [first, second] if self._every_hour else [first]
        return [] if self._every_hour else [self._end_of_gap(second, first)]

    def _end_of_gap(self, before: datetime, after: datetime) -> datetime:
        """Returns the moment between `before` and `after` at which the clocks are set forward, to the second."""
        offset = before.astimezone(self.zone).utcoffset()
        while after - before > timedelta(seconds=1):
            middle = before + (after - before) / 2
            if middle.astimezone(self.zone).utcoffset() == offset:
                before = middle
            else:
                after = middle
        return after.replace(microsecond=0)


Timetable = Every | Cron


def read_timetable(
    expression: str | Crontab | None, *, every: float | None = None, timezone: str | tzinfo | None = None
) -> Timetable:
    """Returns the timetable for these arguments of `schedule()`. Raises ValueError, or ImportError without cronsim."""
    if expression is None:
        return Every(every or SHORTEST)
    if not isinstance(expression, str):
        return Cron(fields_of(expression), _zone(timezone or expression.tz), both_days=True)
    try:
        line = read_line(expression)
        if line.every is not None:
            if line.zone:
                raise ValueError("@every is calculated in UTC, and takes no time zone")
            return Every(clock.seconds("@every", line.every, SHORTEST))
    except ValueError as error:
        raise ValueError(f"{expression!r} is not a valid cron expression: {error}") from error
    zone = _zone(line.zone or timezone or settings.TIME_ZONE or "UTC")
    if timezone and str(other := _zone(timezone)) != str(zone):
        raise ValueError(f"the expression names the time zone {zone}, and timezone= names {other}; give only one")
    return Cron(line.fields, zone)


def _zone(given: str | tzinfo) -> tzinfo:
    """Converts `given` to a time zone whose `str()` is the same on every host. Raises ValueError."""
    if isinstance(given, timezone):
        return timezone(given.utcoffset(None))  # without a name of its own
    name = getattr(given, "key", None) or getattr(given, "zone", given)  # zoneinfo, pytz
    if not isinstance(name, str):
        raise ValueError(f'the time zone {given!r} has no name; give one, such as timezone="Europe/Berlin"')
    with suppress(KeyError, ValueError, OSError):
        return ZoneInfo(name)
    for known in available_timezones():
        if known.lower() == bare(name).lower():
            return ZoneInfo(known)
    raise ValueError(f"{name!r} is not a known time zone")
