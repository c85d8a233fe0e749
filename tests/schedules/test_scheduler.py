"""Schedulers on every backend: who starts what, and what is known of it afterwards."""

import logging
import os
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import redis
from asgiref.sync import sync_to_async
from django.db import connections

from dref_django import DRef, current_run, schedule
from dref_django.backends import Backend
from dref_django.backends.redis.backend import RedisBackend
from dref_django.exceptions import OutcomeUnknown, Unavailable
from dref_django.locks.inspection import break_lock
from dref_django.schedules import records, scheduler, states
from dref_django.schedules.clock import MEASURE_EVERY, BackendClock
from dref_django.schedules.declared import Schedule, schedules
from dref_django.schedules.rules import Claimant, Outcome, ScheduleState, claim
from dref_django.schedules.scheduler import Scheduler
from dref_django.schedules.states import KnownState, adopt_all, interventions, read, state_of
from dref_django.schedules.timetable import EPOCH
from dref_django.testing import ManualClock
from tests.schedules.running import schedulers
from tests.support.children import Child
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.shared_clock import SharedClock


@pytest.fixture
def no_idle_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    """A scheduler that has nothing due sleeps until it is woken."""
    monkeypatch.setattr(scheduler, "MEASURE_EVERY", FOR_EVER)


@pytest.fixture
def quick_to_find_the_dead(no_idle_looks: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler, "LIVENESS_CHECK", 0.25)
    monkeypatch.setattr(scheduler, "REACQUIRE_GRACE", 0.2)


@pytest.fixture
def quick_to_retry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler, "RETRY", 0.01)


@pytest.fixture
def clock(any_backend: Backend) -> ManualClock:
    any_backend.clock = manual = ManualClock()
    return manual


@contextmanager
def one_second_later(clock: ManualClock, **options: Any) -> Iterator[None]:
    """Starts a scheduler, and lets a second pass once it knows its schedules."""
    with schedulers(**options) as (running,):
        wait_until(lambda: bool(running._known), "the schedules to be known", PATIENCE)
        clock.advance(1)
        yield


def test_clock_is_never_ahead_of_the_server_after_a_slow_connect(
    any_backend: Backend, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    execute = any_backend.execute
    monkeypatch.setattr(any_backend, "execute", lambda commands: clock.advance(0.1) or execute(commands))
    assert BackendClock(any_backend).now().timestamp() == pytest.approx(clock.now() / 1e6, abs=1e-5)


def test_each_second_starts_once_on_one_of_several(clock: ManualClock) -> None:
    clock.advance(1.5 - clock.now() % 10**6 / 1e6)  # to the middle of a second
    started: list[tuple[datetime, float]] = []

    @schedule(every=1, name="tick")
    def tick() -> None:
        run = current_run()
        assert run is not None
        run.check()
        started.append((run.planned, clock.now() / 1e6))

    def have_ended(count: int) -> bool:
        return len(started) >= count and not state_of(schedules()[0]).get().running

    with schedulers(3) as several:
        wait_until(lambda: all(each._queue["tick"] > EPOCH for each in several), "their first checks", PATIENCE)
        for count in range(1, 5):
            clock.advance(1)
            wait_until(partial(have_ended, count), f"run {count}", PATIENCE)
    assert [at - each.timestamp() for each, at in started] == [0.5] * 4
    planned = [each for each, _ in started]
    assert len(set(planned)) == len(planned)
    assert all((later - earlier).total_seconds() == 1 for earlier, later in pairwise(planned))
    (status,) = records.statuses()
    assert status.last is not None
    assert (status.last.outcome, status.last.host != "", status.is_late) == (Outcome.OK, True, False)
    wait_until(lambda: not records.schedulers("default"), "the end of their leases", PATIENCE)


class Unreadable(Exception):
    def __str__(self) -> str:
        raise TypeError("no text")


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (ValueError("no such customer"), "ValueError: no such customer"),
        (ValueError(os.fsdecode(b"caf\xe9.csv")), r"ValueError: caf\udce9.csv"),
        (Unreadable(), "Unreadable: (its text cannot be read)"),
    ],
    ids=["text", "surrogate", "unreadable"],
)
def test_what_a_function_raises_is_kept(
    clock: ManualClock, error: Exception, text: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "dref_django")  # xdist cannot send a log with a surrogate

    @schedule(every=1, name="broken")
    async def broken() -> None:
        raise error

    with one_second_later(clock):
        wait_until(lambda: any(run.error for run in records.statuses()[0].state.runs), "a failure", PATIENCE)
    failed = next(run for run in records.statuses()[0].state.runs if run.error)
    assert (failed.outcome, failed.error) == (Outcome.FAILED, text)


def test_database_connections_of_an_async_function_are_closed(clock: ManualClock) -> None:
    closed = threading.Event()

    @schedule(every=1, name="orders")
    async def orders() -> None:
        await sync_to_async(lambda: setattr(connections["default"], "close", closed.set))()

    with one_second_later(clock):
        assert closed.wait(PATIENCE)


def test_async_function_behind_a_plain_decorator_is_awaited(clock: ManualClock) -> None:
    ran = threading.Event()

    async def refresh() -> None:
        ran.set()

    @schedule(every=1)
    def wrapper() -> object:
        return refresh()

    with one_second_later(clock):
        assert ran.wait(PATIENCE)


@pytest.mark.usefixtures("no_idle_looks")
def test_run_now_pause_and_resume(any_backend: Backend) -> None:
    ran: list[datetime] = []

    @schedule(every=86400 * 365, name="yearly")
    def yearly() -> None:
        ran.append(datetime.now(UTC))

    with schedulers(2):
        assert records.run_now("yearly", "ann")
        wait_until(lambda: len(ran) == 1, "the run", PATIENCE)
        assert records.pause("yearly", "ann")
        assert not records.pause("yearly", "bob")
        assert records.run_now("yearly", "eve")
        wait_until(lambda: len(ran) == 2, "the run during the pause", PATIENCE)
        assert (records.statuses()[0].next, records.statuses()[0].state.paused_by) == (None, "ann")
        assert records.resume("yearly", "ann")
        assert records.run_now("yearly", "bob")
        wait_until(lambda: len(ran) == 3, "the third run", PATIENCE)
    assert [run.actor for run in records.statuses()[0].state.runs] == ["ann", "eve", "bob"]
    with pytest.raises(LookupError):
        records.pause("unknown", "ann")


@pytest.mark.parametrize("was_applied", [True, False])
@pytest.mark.usefixtures("no_idle_looks", "quick_to_retry")
def test_claim_whose_reply_is_lost_is_made_again_and_starts_once(
    any_backend: Backend, monkeypatch: pytest.MonkeyPatch, was_applied: bool
) -> None:
    ran, lost = threading.Semaphore(0), threading.Event()
    schedule(every=86400 * 365, name="yearly")(ran.release)

    def write(new: dict[KnownState, ScheduleState]) -> list[KnownState]:
        if lost.is_set() or not any(state.running for state in new.values()):
            return states.write(new)
        lost.set()
        if was_applied:
            others = {KnownState(known.schedule): state for known, state in new.items()}
            read(list(others))
            states.write(others)
        raise OutcomeUnknown("scripted")

    monkeypatch.setattr(scheduler, "write", write)
    with schedulers():
        wait_until(lambda: records.run_now("yearly", "ann"), "the request", PATIENCE)
        assert ran.acquire(timeout=PATIENCE)
    assert lost.is_set()
    assert not ran.acquire(blocking=False)
    assert [run.outcome for run in records.statuses()[0].state.runs] == [Outcome.OK]


def test_all_that_is_due_starts_though_threads_are_few(clock: ManualClock) -> None:
    ran: Counter[str] = Counter()
    for name in "abcdef":
        schedule(every=1, name=name)(partial(ran.update, [name]))
    with one_second_later(clock, threads=2):
        wait_until(lambda: ran == Counter("abcdef"), "a run of each", PATIENCE)
        wait_until(lambda: not any(each.state.running for each in records.statuses()), "their ends", PATIENCE)
        clock.advance(1)
        wait_until(lambda: ran == Counter("abcdef" * 2), "two runs of each", PATIENCE)


def test_one_damaged_state_stops_no_other_schedule(clock: ManualClock) -> None:
    ran = threading.Event()
    schedule(every=1, name="damaged")(print)
    schedule(every=1, name="sound")(ran.set)
    DRef[Any]("damaged", group="dref.schedules").set("no state")
    with one_second_later(clock):
        assert ran.wait(PATIENCE)


@pytest.mark.parametrize("is_declared", [True, False])
def test_entry_that_another_program_has_overwritten_stops_no_other_schedule(
    request: pytest.FixtureRequest, is_declared: bool
) -> None:
    ran = threading.Event()
    if is_declared:
        schedule(every=1, name="overwritten")(print)
    schedule(every=1, name="sound")(ran.set)
    with installed(make("redis", request)) as backend:
        assert isinstance(backend, RedisBackend)
        backend.clock = clock = ManualClock()
        with redis.Redis.from_url(backend.params.options["URL"]) as client:
            state = states.stored_under("overwritten", "default")
            state.set(ScheduleState())
            client.set(backend.keys.entry(state.name), "garbage")
        with one_second_later(clock):
            assert ran.wait(PATIENCE)


def test_clock_is_measured_again_however_long_nothing_is_due(any_backend: Backend) -> None:
    schedule(every=86400 * 365, name="yearly")(print)
    idle = Scheduler("default")
    for _ in range(2):  # the second look knows when the schedule is due
        assert idle._check_due(*idle._prepare()) <= MEASURE_EVERY
    idle._leave()


@pytest.mark.usefixtures("no_idle_looks", "quick_to_retry")
def test_request_that_could_not_be_read_at_once_is_not_forgotten(
    any_backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    ran, failed = threading.Event(), threading.Event()
    schedule(every=86400 * 365, name="yearly")(ran.set)
    with schedulers() as (running,):
        wait_until(lambda: running._queue["yearly"] > EPOCH, "the first check", PATIENCE)

        def fail_once(some: list[KnownState]) -> None:
            if not failed.is_set():
                failed.set()
                raise Unavailable("scripted")
            read(some)

        monkeypatch.setattr(scheduler, "read", fail_once)
        assert records.run_now("yearly", "ann")
        assert ran.wait(PATIENCE)
    assert failed.is_set()


@pytest.mark.usefixtures("no_idle_looks")
def test_schedule_is_known_again_after_the_back_end_has_lost_everything(any_backend: Backend) -> None:
    schedule(every=86400 * 365, name="yearly")(print)
    state = state_of(schedules()[0])
    with schedulers():
        for _ in range(2):
            wait_until(
                lambda: state.get().timetable != "" and interventions("default").get() > 0, "the scheduler", PATIENCE
            )
            state.delete()
            interventions("default").delete()
        wait_until(lambda: state.get().timetable != "", "the schedule to be known again", PATIENCE)


def test_state_that_is_damaged_during_a_run_costs_no_thread(clock: ManualClock) -> None:
    damaged, ran = threading.Event(), threading.Event()

    @schedule(every=1, name="damaged")
    def damage() -> None:
        DRef[Any]("damaged", group="dref.schedules").set("no state")
        damaged.set()

    @schedule(every=1, name="sound")
    def sound() -> None:
        if damaged.is_set():
            ran.set()

    with one_second_later(clock, threads=1):
        assert damaged.wait(PATIENCE)
        clock.advance(1)
        assert ran.wait(PATIENCE)


def test_function_that_still_runs_is_not_lost_with_the_lease(clock: ManualClock) -> None:
    began: list[datetime] = []
    end = threading.Event()

    @schedule(every=1, name="import", retry=True)
    def import_() -> None:
        began.append(datetime.now(UTC))
        end.wait(PATIENCE)

    def skipped() -> bool:
        return any(run.outcome is Outcome.OVERLAPPED and run.planned > lost for run in records.statuses()[0].state.runs)

    with one_second_later(clock):
        wait_until(lambda: bool(began), "the run", PATIENCE)
        (session,) = records.schedulers("default")
        assert break_lock(session.name, kind=records.SESSION)
        clock.advance(scheduler.TTL / 2)  # the next renewal finds out
        wait_until(lambda: any(info.token > session.token for info in records.schedulers("default")), "it", PATIENCE)
        lost = EPOCH + timedelta(microseconds=clock.now())
        clock.advance(1)
        wait_until(lambda: len(began) > 1 or skipped(), "the next occurrence", PATIENCE)
        starts = len(began)
        end.set()
    assert starts == 1


@pytest.mark.usefixtures("quick_to_find_the_dead")
def test_run_of_a_host_that_died_is_shown_as_lost_though_nothing_is_due(any_backend: Backend) -> None:
    schedule(every=86400 * 365, name="yearly")(print)
    (yearly,) = schedules()
    adopt_all([KnownState(yearly)], datetime.now(UTC))
    assert records.run_now("yearly", "ann")
    state = state_of(yearly)
    state.update(lambda before: claimed(yearly, before, Claimant("gone", "web-9", "1")))
    with schedulers():
        wait_until(lambda: state.get().runs[0].outcome is Outcome.LOST, "its end", PATIENCE)


def claimed(schedule: Schedule, state: ScheduleState, claimant: Claimant) -> ScheduleState:
    step = claim(schedule, state, datetime.now(UTC) + timedelta(seconds=1), claimant)
    assert step is not None
    assert step.run is not None
    return step.state


@pytest.mark.usefixtures("quick_to_find_the_dead")
def test_function_of_a_killed_host_starts_again(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    program = """
from dref_django.schedules.scheduler import Scheduler

@schedule(every=86400 * 365, name="books", retry=True)
def books():
    say("began")
    threading.Event().wait()

Scheduler("default").run()
"""
    again = threading.Event()

    @schedule(every=86400 * 365, name="books", retry=True)
    def books() -> None:
        run = current_run()
        if run is not None and run.attempt == 2:
            again.set()

    with installed(make("redis", request)) as backend:
        backend.clock = clock = SharedClock(tmp_path / "clock")
        with Child(clock.followed_by(f"import threading\n{program}"), backend) as host:
            wait_until(lambda: bool(records.schedulers("default")), "the scheduler", PATIENCE)
            assert records.run_now("books", "ann")
            host.hears("began", PATIENCE)
        clock.advance(scheduler.TTL)
        with schedulers():
            wait_until(lambda: clock.advance(0.01) or again.is_set(), "the second attempt", PATIENCE)
