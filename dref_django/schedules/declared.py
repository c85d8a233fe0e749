"""Declares schedules: `@schedule("0 3 * * mon-fri")` in the `schedules.py` of an app."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import tzinfo
from functools import cached_property, lru_cache
from typing import Any, Final, Literal, TypeVar, cast, get_args

from django.dispatch import Signal

from dref_django.backends import settings as conf
from dref_django.core.clock import Duration, seconds
from dref_django.core.commands import check_name
from dref_django.core.concurrency.user_functions import refuse_generator

from .crontab import Crontab, is_crontab, pin_app
from .tasks import enqueuer
from .timetable import SHORTEST, Timetable, read_timetable

F = TypeVar("F")
Missed = Literal["once", "skip", "all"]
Overlap = Literal["skip", "wait", "allow"]

GRACE: Final = 60.0
"""Seconds after which an occurrence that was not started counts as late."""


class _Default(str):
    """Equal to its text, but not the same: it shows that the caller has not given the option."""


_SKIP: Final = cast("Overlap", _Default("skip"))

schedule_declared = Signal()
"""Tells running schedulers of a new schedule, which is the sender."""


@dataclass(frozen=True, eq=False)
class Schedule:
    """One declared schedule. The fields are the options of `schedule`."""

    name: str
    job: Any
    expression: str | Crontab | None = None
    every: float | None = None
    timezone: str | tzinfo | None = None
    missed: Missed = "once"
    overlap: Overlap = _SKIP
    retry: bool = False
    grace: float = GRACE
    using: str = conf.DEFAULT_ALIAS
    time_limit: float | None = None
    formerly: tuple[str, ...] = ()
    declared: Schedule | None = None
    """If this is a schedule at changed times: the one that was declared."""

    def __repr__(self) -> str:
        return f"<schedule {self.name!r}>"

    @cached_property
    def timetable(self) -> Timetable:
        """Raises ValueError for a wrong expression or time zone, ImportError without cronsim."""
        return read_timetable(self.expression, every=self.every, timezone=self.timezone)

    @property
    def names(self) -> tuple[str, ...]:
        """All names under which its state is stored."""
        return tuple(dict.fromkeys((self.name, *self.formerly)))

    @cached_property
    def is_task(self) -> bool:
        return enqueuer(self.job) is not None

    @property
    def follows_tasks(self) -> bool:
        """Whether `overlap` applies to the tasks in the queue. Only if it is given: most queues keep no results."""
        return self.overlap is not _SKIP and self.overlap != "allow" and self.is_task


DECLARED: Final[list[Schedule]] = []


def schedules(using: str | None = None) -> list[Schedule]:
    """Returns the schedules that this process has declared, sorted by name."""
    found = [each for each in DECLARED if using in (None, each.using)]
    return sorted(found, key=lambda each: each.name)


def find_schedule(name: str) -> Schedule | None:
    return _by_name(DECLARED[-1]).get(name) if DECLARED else None


@lru_cache(maxsize=1)
def _by_name(newest: Schedule) -> dict[str, Schedule]:
    """`newest` is the key of the cache, so the index is made again after a declaration."""
    return {each.name: each for each in reversed(DECLARED.copy())}


def schedule(
    expression: str | Crontab | None = None,
    *,
    every: Duration | None = None,
    timezone: str | tzinfo | None = None,
    name: str | None = None,
    missed: Missed = "once",
    overlap: Overlap = _SKIP,
    retry: bool = False,
    grace: Duration = GRACE,
    using: str = conf.DEFAULT_ALIAS,
    time_limit: Duration | None = None,
    formerly: str | Sequence[str] = (),
) -> Callable[[F], F]:
    """Starts a function or task at the scheduled times, on one host of the cluster::

        @schedule("0 3 * * mon-fri", timezone="Europe/Berlin")
        def nightly_billing(): ...

        @schedule(every="5m")
        def refresh_prices(): ...

    - `expression`: minute, hour, day of month, month, day of week, as in a crontab; "@daily"; or Celery's `crontab()`.
      It needs `dref-django[schedules]`. `timezone`: an IANA name or a ZoneInfo, by default the setting TIME_ZONE. Or
      `every`: a duration such as "5m", 1 s or more, counted from 1970 in UTC.
    - `name`: the schedule's state is stored under this name. The default is the function's module and name.
      `formerly`: its name before it was moved or renamed, or several. It keeps its state, also beside older releases.
    - `missed`: what happens to occurrences that no host started in time. "once" runs the newest; "skip" runs the newest
      only within `grace`; "all" runs up to 100, the oldest first.
    - `overlap`: what happens to an occurrence while the one before still runs: it is left out ("skip"), starts
      afterwards ("wait"), or starts at once ("allow"). If it is given for a task, it applies to the task in the queue.
    - `retry`: restarts a function if its host died, so it may run twice. Without `retry`, such a run is lost.
    - `grace`: seconds after which an occurrence that was not started counts as late. A task that cannot be enqueued is
      tried again for so long.
    - `time_limit`: seconds after which a run counts as stuck, and is reported; it is not ended. By default a run is
      stuck when it has held up the next occurrence for `grace`.
    - `using`: the alias in `DREF_BACKENDS`.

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
    limit = None if time_limit is None else seconds("time_limit", time_limit, 0.001)
    former = tuple(map(check_name, [formerly] if isinstance(formerly, str) else formerly))

    def declare(job: F) -> F:
        if not hasattr(type(job), "_get_current_object"):  # inspecting Celery's proxy would load its task too early
            refuse_generator("schedule", job)
        called = check_name(name or _name_of(job))
        new = Schedule(called, job, expression, step, timezone, missed, overlap, retry, longest, using, limit, former)
        DECLARED.append(new)
        schedule_declared.send_robust(new)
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
