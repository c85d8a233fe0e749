"""Declares schedules: `@schedule("0 3 * * mon-fri")` in the `schedules.py` of an app."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import tzinfo
from functools import cached_property
from typing import Any, Final, Literal, TypeVar, get_args

from dref_django.backends import settings as conf
from dref_django.core.clock import Duration, seconds
from dref_django.core.commands import check_name
from dref_django.core.user_functions import refuse_generator

from .crontab import Crontab, is_crontab, pin_app
from .timetable import SHORTEST, Timetable, read_timetable

F = TypeVar("F")
Missed = Literal["once", "skip", "all"]
Overlap = Literal["skip", "wait", "allow"]

GRACE: Final = 60.0
"""Seconds after which an occurrence that was not started counts as late."""


@dataclass(frozen=True, eq=False)
class Schedule:
    """One declared schedule. The fields are the options of `schedule`."""

    name: str
    job: Any
    expression: str | Crontab | None = None
    every: float | None = None
    timezone: str | tzinfo | None = None
    missed: Missed = "once"
    overlap: Overlap = "skip"
    retry: bool = False
    grace: float = GRACE
    using: str = conf.DEFAULT_ALIAS

    def __repr__(self) -> str:
        return f"<schedule {self.name!r}>"

    @cached_property
    def timetable(self) -> Timetable:
        """Raises ValueError for a wrong expression or time zone, ImportError without cronsim."""
        return read_timetable(self.expression, every=self.every, timezone=self.timezone)


DECLARED: Final[list[Schedule]] = []


def schedules(using: str | None = None) -> list[Schedule]:
    """Returns the schedules that this process has declared, sorted by name."""
    found = [each for each in DECLARED if using in (None, each.using)]
    return sorted(found, key=lambda each: each.name)


def find_schedule(name: str) -> Schedule | None:
    return next((each for each in DECLARED if each.name == name), None)


def schedule(
    expression: str | Crontab | None = None,
    *,
    every: Duration | None = None,
    timezone: str | tzinfo | None = None,
    name: str | None = None,
    missed: Missed = "once",
    overlap: Overlap = "skip",
    retry: bool = False,
    grace: Duration = GRACE,
    using: str = conf.DEFAULT_ALIAS,
) -> Callable[[F], F]:
    """Starts a function or task at the scheduled times, on one host of the cluster.

        @schedule("0 3 * * mon-fri", timezone="Europe/Berlin")
        def nightly_billing(): ...

        schedule(every=300)(refresh_prices)

    - `expression`: minute, hour, day of month, month, day of week, as in a crontab; "@daily"; or Celery's `crontab()`.
      It needs `dref-django[schedules]`. `timezone`: an IANA name or a ZoneInfo, by default the setting TIME_ZONE. Or
      `every`: a timedelta or seconds, 1 or more, counted from 1970 in UTC.
    - `name`: the schedule's state is stored under this name. The default is the function's module and name.
    - `missed`: what happens to occurrences that no host started in time. "once" runs the newest; "skip" runs the newest
      only within `grace`; "all" runs up to 100, the oldest first.
    - `overlap`: what happens to an occurrence while the one before still runs: it is left out ("skip"), starts
      afterwards ("wait"), or starts at once ("allow").
    - `retry`: restarts a function if its host died, so it may run twice. Without `retry`, such a run is lost.
    - `grace`: seconds after which an occurrence that was not started counts as late.

    A task of django.tasks, Celery, Dramatiq, RQ or Procrastinate is enqueued. Returns the function or task unchanged.
    """
    if (expression is None) == (every is None) or not (isinstance(expression, str | None) or is_crontab(expression)):
        raise ValueError('schedule() takes a cron expression, schedule("0 3 * * *"), or schedule(every=seconds)')
    if is_crontab(expression):
        pin_app(expression)
    for option, value, known in (("missed", missed, Missed), ("overlap", overlap, Overlap)):
        if value not in get_args(known):
            raise ValueError(f"{option} must be one of {', '.join(map(repr, get_args(known)))}, not {value!r}")
    step = None if every is None else seconds("every", every, SHORTEST)
    longest = seconds("grace", grace, 0)

    def declare(job: F) -> F:
        if not hasattr(type(job), "_get_current_object"):  # inspecting Celery's proxy would load its task too early
            refuse_generator("schedule", job)
        called = check_name(name or _name_of(job))
        DECLARED.append(Schedule(called, job, expression, step, timezone, missed, overlap, retry, longest, using))
        return job

    return declare


def _name_of(job: Any) -> str:
    job = getattr(job, "_get_current_object", lambda: job)()  # Celery's @app.task returns a proxy
    function = getattr(job, "func", job)  # of a task of django.tasks
    function = getattr(function, "fn", function)  # of Dramatiq
    try:
        return f"{function.__module__}.{function.__qualname__}"
    except AttributeError:
        raise TypeError(f"schedule() takes a function or a task, not {job!r}; or give it a name=") from None
