"""A schedule whose clock the test moves."""

from datetime import UTC, datetime, timedelta
from typing import Any

from dref_django.schedules.declared import Schedule
from dref_django.schedules.rules import Claimant, Outcome, Run, ScheduleState, adopt, claim, finish

START = datetime(2026, 1, 1, tzinfo=UTC)
MINUTE = timedelta(minutes=1)


class ScheduleWorld:
    """One schedule that is due each minute, and a host that asks for work."""

    def __init__(self, **options: Any) -> None:
        self.schedule = Schedule("report", print, every=60, **options)
        self.state = adopt(self.schedule, ScheduleState(), START) or ScheduleState()
        self.claims = 0

    def claim(self, now: datetime, *, ended: tuple[str, ...] = (), session: str = "a") -> Run | None:
        self.claims += 1
        step = claim(self.schedule, self.state, now, Claimant(session, "web-1", str(self.claims)), ended)
        assert step is None or step.state != self.state  # or a scheduler would write it without end
        self.state = self.state if step is None else step.state
        return None if step is None else step.run

    def finish(self, run: Run | None, now: datetime) -> None:
        assert run is not None
        self.state = finish(self.state, run, now, Outcome.OK) or self.state

    def work_off(self, now: datetime) -> list[datetime]:
        """Runs all that is due, one after the other."""
        planned = []
        while (run := self.claim(now)) is not None:
            planned.append(run.planned)
            self.finish(run, now)
        return planned

    def outcomes(self) -> list[str]:
        return [run.outcome for run in self.state.runs]
