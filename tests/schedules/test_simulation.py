"""A simulated year: no occurrence is started twice, and none is forgotten."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from dref_django.schedules.declared import Schedule
from dref_django.schedules.timetable import Timetable
from tests.schedules.simulation import Simulation
from tests.support.costly_repeats import simulates_in_full

pytestmark = pytest.mark.trial

PARTS = 8 if simulates_in_full("schedules") else 1
"""Of a year. The first one has clock changes of both kinds."""
DAYS = 46
FAULTS = 1_500
ENOUGH = timedelta(seconds=30)
"""Within this time a host that is there starts what is due, also if another one has just died at it."""
PLANS = [
    ("*/30 * * * *", "Europe/Berlin"),
    ("0 * * * *", "America/New_York"),
    ("45 * * * *", "Australia/Lord_Howe"),
    ("30 2 * * *", "Europe/Berlin"),
    ("30 2 * * *", "America/New_York"),
    ("15 */2 * * *", "Pacific/Chatham"),
    ("0 0 * * *", "America/Santiago"),
    ("20,40 1,2,3 * * mon-fri", "Antarctica/Troll"),
    ("0 3 L * *", "Asia/Kolkata"),
    ("0 9 * * mon#1", "Africa/Casablanca"),
    ("30 23 * * sat,sun", "America/Havana"),
    ("0 12 29 2 *", "UTC"),
]


class Remembering:
    """A timetable that computes each occurrence once for all hosts."""

    def __init__(self, timetable: Timetable) -> None:
        self.key, self.words, self.last = timetable.key, timetable.words, timetable.last
        self._timetable = timetable
        self._next: dict[datetime, datetime | None] = {}

    def next(self, after: datetime) -> datetime | None:
        if after not in self._next:
            self._next[after] = self._timetable.next(after)
        return self._next[after]


def plans() -> Iterator[Schedule]:
    for number, (expression, zone) in enumerate(PLANS):
        schedule = Schedule(f"{number}: {expression} {zone}", print, expression, timezone=zone, overlap="allow")
        vars(schedule)["timetable"] = Remembering(schedule.timetable)
        yield schedule


@pytest.mark.timeout(300)
@pytest.mark.parametrize("part", range(PARTS))
def test_a_year_of_faults(part: int) -> None:
    schedules = list(plans())
    start = datetime(2026, 3, 1, tzinfo=UTC) + part * timedelta(days=DAYS)
    end = start + timedelta(days=DAYS)
    simulation = Simulation(schedules, start, part)
    for number in range(FAULTS):
        simulation.run(start + (end - start) * number / FAULTS)
        simulation.fault()
    simulation.run(end)

    assert not {what: count for what, count in simulation.starts.items() if count > 1}
    claimed = {(name, planned) for name, planned, _ in simulation.decided}
    for schedule in schedules:
        planned = schedule.timetable.next(start + ENOUGH)
        while planned is not None and (following := schedule.timetable.next(planned)) is not None and planned < end:
            limit = min(following, end)
            if any(min(until, limit) - max(since, planned) > ENOUGH for since, until in simulation.ready):
                assert (schedule.name, planned) in claimed, f"{schedule.name} was forgotten at {planned}"
            planned = following
    forgotten = claimed - set(simulation.starts) - simulation.died_in_between
    assert not {(name, planned) for name, planned in forgotten if planned < end - timedelta(hours=2)}
    assert len(simulation.starts) > 40 * DAYS
    assert len(simulation.died_in_between) < FAULTS / 100
