"""System checks of the declared schedules."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime
from typing import Any

from django.core import checks

from .declared import Schedule, schedules


def check_schedules(**_: Any) -> list[checks.CheckMessage]:
    """dref.E090: a timetable is invalid. dref.E091: a schedule is never due. dref.E092: schedules share a name."""
    declared = schedules()
    found = [message for schedule in declared if (message := _check_timetable(schedule)) is not None]
    for name, count in Counter(schedule.name for schedule in declared).items():
        if count > 1:
            hint = "Give one of them a name of its own: schedule(..., name=...)."
            found.append(checks.Error(f"{count} schedules are called {name!r}.", hint=hint, id="dref.E092"))
    return found


def _check_timetable(schedule: Schedule) -> checks.CheckMessage | None:
    try:
        due = schedule.timetable.next(datetime.now(UTC))
    except ImportError:
        hint = 'pip install "dref-django[schedules]", or use schedule(every=seconds).'
        return checks.Error(f"{schedule!r} has a cron expression, and cronsim is missing.", hint=hint, id="dref.E090")
    except ValueError as error:
        return checks.Error(f"{schedule!r}: {error}.", id="dref.E090")
    return None if due else checks.Error(f"{schedule!r} is never due.", id="dref.E091")
