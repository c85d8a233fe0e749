"""Reads and changes the shared state of schedules: for the scheduler, the admin and `manage.py dref schedules`."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final

from dref_django import backends
from dref_django.locks.inspection import LockInfo, lock_info, locks
from dref_django.refs.ref import values_of
from dref_django.refs.transactions import transaction

from . import rules
from .clock import BackendClock
from .declared import Schedule, find_schedule, schedules
from .rules import Request, Run, State, is_late, wake_at
from .states import interventions, state_of

logger = logging.getLogger("dref_django")

SESSION: Final = "scheduler"
"""The kind of the lease that each running scheduler holds."""


@dataclass(frozen=True)
class Status:
    """A schedule's status, for display. `next`: its next due time, None while paused or waiting for a run to end."""

    schedule: Schedule
    state: State
    next: datetime | None
    is_late: bool

    @property
    def last(self) -> Run | None:
        return self.state.runs[-1] if self.state.runs else None


def statuses(using: str | None = None) -> list[Status]:
    """Returns the status of each declared schedule, sorted by name."""
    found = []
    for alias in {schedule.using for schedule in schedules(using)}:
        now = BackendClock(backends.get_backend(alias)).now()
        declared = schedules(alias)
        states = values_of([state_of(schedule) for schedule in declared])
        found += [_status(schedule, state, now) for schedule, state in zip(declared, states, strict=True)]
    return sorted(found, key=lambda status: status.schedule.name)


def _status(schedule: Schedule, state: State, now: datetime) -> Status:
    if not state.timetable:  # no scheduler has adopted it yet
        return Status(schedule, state, None, is_late=False)
    return Status(schedule, state, wake_at(schedule, state), is_late(schedule, state, now))


def schedulers(using: str) -> list[LockInfo]:
    """The schedulers that run now, on all hosts."""
    return [info for info in locks(kind=SESSION, using=using) if info.held]


def has_ended(session: str, using: str) -> bool:
    """Whether the session's lease is free: its scheduler has stopped, died, or been disconnected for too long."""
    return lock_info(session, kind=SESSION, using=using) is None


def pause(name: str, actor: str) -> bool:
    """No occurrence starts until `resume`; running ones go on. Returns whether it was not paused before."""
    return _act(name, actor, "paused", lambda state, _: None if state.paused_by else replace(state, paused_by=actor))


def resume(name: str, actor: str) -> bool:
    """Resumes the schedule, and skips occurrences that were due during the pause. Returns whether it was paused."""
    return _act(name, actor, "resumed", rules.resume)


def run_now(name: str, actor: str) -> bool:
    """Requests an extra run. It starts when a scheduler is free and, unless `overlap` is "allow", the previous run has
    ended. Returns False if a request is already pending, or the schedule is paused."""

    def ask(state: State, now: datetime) -> State | None:
        return None if state.requests or state.paused_by else replace(state, requests=(Request(now, actor),))

    return _act(name, actor, "asked to run", ask)


def _act(name: str, actor: str, what: str, function: Callable[[State, datetime], State | None]) -> bool:
    """Raises LookupError for a schedule that this process has not declared, ValueError without an actor."""
    schedule = find_schedule(name)
    if schedule is None:
        raise LookupError(f"there is no schedule {name!r}")
    if not actor:
        raise ValueError("actor must not be empty: name who makes the change")
    now = BackendClock(backends.get_backend(schedule.using)).now()
    ref = state_of(schedule)

    @transaction(using=schedule.using)
    def change() -> bool:
        new = function(ref.get(), now)
        if new is not None:
            ref.set(new)
            interventions(schedule.using).increment()
        return new is not None

    changed = change()
    if changed:
        extra = {"dref_event": "schedule_changed", "dref_name": name, "dref_actor": actor}
        logger.warning("dref: schedule %r was %s by %s", name, what, actor, extra=extra)
    return changed
