"""What happens to an occurrence: the rules, one by one."""

from dataclasses import replace

import pytest

from dref_django.schedules.declared import Schedule
from dref_django.schedules.rules import (
    KEPT_RUNS,
    MOST_ATTEMPTS,
    MOST_MISSED,
    Outcome,
    RunRequest,
    ScheduleState,
    adopt,
    finish,
    give_back,
    is_late,
    keep_pause,
    pause,
    request_run,
    resume,
    wake_at,
)
from tests.schedules.world import MINUTE, START, ScheduleWorld


def test_occurrence_is_claimed_once() -> None:
    world = ScheduleWorld()
    assert world.claim(START + MINUTE * 0.9) is None
    run = world.claim(START + MINUTE)
    assert run is not None
    assert run.planned == START + MINUTE
    assert world.claim(START + MINUTE * 1.5) is None


def test_nothing_before_the_first_start_is_made_up_for() -> None:
    world = ScheduleWorld(missed="all")
    assert wake_at(world.schedule, world.state) == START + MINUTE


@pytest.mark.parametrize(("missed", "expected"), [("once", [60]), ("skip", []), ("all", list(range(1, 61)))])
def test_after_an_outage(missed: str, expected: list[int]) -> None:
    world = ScheduleWorld(missed=missed, grace=30)
    assert world.work_off(START + 60.75 * MINUTE) == [START + number * MINUTE for number in expected]
    assert (world.outcomes() == [Outcome.MISSED]) == (missed == "skip")


def test_missed_skip_starts_what_is_within_its_grace():
    assert ScheduleWorld(missed="skip", grace=30).work_off(START + 60.25 * MINUTE) == [START + 60 * MINUTE]


def test_all_is_bounded() -> None:
    world = ScheduleWorld(missed="all")
    planned = world.work_off(START + 1000 * MINUTE)
    assert planned == [START + number * MINUTE for number in range(1001 - MOST_MISSED, 1001)]


def test_overlap_skip_leaves_out() -> None:
    world = ScheduleWorld()
    run = world.claim(START + MINUTE)
    assert world.claim(START + 2 * MINUTE) is None
    assert world.claim(START + 3 * MINUTE) is None
    assert world.outcomes() == [Outcome.RUNNING, Outcome.OVERLAPPED]
    world.finish(run, START + 3.5 * MINUTE)
    assert world.work_off(START + 4 * MINUTE) == [START + 4 * MINUTE]


def test_overlap_skip_leaves_out_what_was_due_while_an_asked_run_went_on() -> None:
    world = ScheduleWorld()
    planned = world.claim(START + MINUTE)
    world.state = replace(world.state, requests=(RunRequest(START + 1.5 * MINUTE, "ann"),))
    world.finish(planned, START + 3.5 * MINUTE)
    asked = world.claim(START + 3.5 * MINUTE)
    assert world.claim(START + 5 * MINUTE) is None
    world.finish(asked, START + 5.5 * MINUTE)
    assert world.work_off(START + 5.5 * MINUTE) == []
    assert world.work_off(START + 6 * MINUTE) == [START + 6 * MINUTE]


@pytest.mark.parametrize("requests", [(), (RunRequest(START + 2.6 * MINUTE, "ann"),)])
def test_overlap_skip_keeps_a_request_and_a_missed_occurrence_until_the_run_has_ended(requests):
    world, now = ScheduleWorld(missed="all"), START + 2.7 * MINUTE
    run = world.claim(START + 2.5 * MINUTE)
    world.state = replace(world.state, requests=requests)
    assert world.claim(now) is None
    world.finish(run, now)
    assert world.work_off(now) == [*(each.planned for each in requests), START + 2 * MINUTE]


def test_overlap_wait_starts_afterwards() -> None:
    world = ScheduleWorld(overlap="wait")
    run = world.claim(START + MINUTE)
    assert world.claim(START + 3 * MINUTE) is None
    assert wake_at(world.schedule, world.state) is None
    world.finish(run, START + 3.5 * MINUTE)
    assert world.work_off(START + 3.5 * MINUTE) == [START + 3 * MINUTE]


def test_overlap_allow_starts_at_once() -> None:
    world = ScheduleWorld(overlap="allow")
    assert all(world.claim(START + number * MINUTE) for number in range(1, 4))


def test_run_of_a_dead_host_is_lost() -> None:
    world = ScheduleWorld()
    run = world.claim(START + MINUTE)
    assert run is not None
    assert world.claim(START + MINUTE * 1.5, ended=("a",), session="b") is None
    assert world.outcomes() == [Outcome.LOST]
    world.finish(run, START + MINUTE * 1.7)  # it was only cut off
    assert world.outcomes() == [Outcome.OK]


def test_lost_run_does_not_cost_the_next_occurrence():
    world = ScheduleWorld()
    world.claim(START + MINUTE)
    assert world.claim(START + 2.5 * MINUTE, ended=("a",)).planned == START + 2 * MINUTE


def test_host_that_was_cut_off_changes_nothing_once_its_run_is_retried_or_forgotten():
    world = ScheduleWorld(retry=True)
    run = world.claim(START + MINUTE)
    world.claim(START + 1.5 * MINUTE, ended=("a",))
    for state in (world.state, ScheduleState()):
        assert (give_back(state, run), finish(state, run, START + 2 * MINUTE, Outcome.OK)) == (None, None)


def test_retry_starts_it_again_but_not_for_ever() -> None:
    world = ScheduleWorld(retry=True)
    world.claim(START + MINUTE)
    now = START + MINUTE * 1.1
    attempts = [world.claim(now, ended=("a",)) for _ in range(MOST_ATTEMPTS + 1)]
    assert [run and (run.planned, run.attempt) for run in attempts] == [
        *((START + MINUTE, attempt) for attempt in range(2, MOST_ATTEMPTS + 1)),
        None,
        None,
    ]
    assert world.outcomes() == [Outcome.RETRIED] * (MOST_ATTEMPTS - 1) + [Outcome.LOST]
    tokens = [run.token for run in world.state.runs]
    assert tokens == sorted(set(tokens))


def test_what_was_not_started_is_given_back() -> None:
    world = ScheduleWorld()
    run = world.claim(START + MINUTE)
    assert run is not None
    world.state = give_back(world.state, run) or world.state
    again = world.claim(START + MINUTE * 1.1, session="b")
    assert again is not None
    assert again.planned == run.planned
    assert give_back(world.state, run) is None


def test_history_is_bounded_and_keeps_what_runs() -> None:
    world = ScheduleWorld(overlap="allow")
    first = world.claim(START + MINUTE)
    for number in range(2, 100):
        world.finish(world.claim(START + number * MINUTE), START + number * MINUTE)
    assert len(world.state.runs) == KEPT_RUNS + 2  # the last one was still running when it was claimed
    assert world.state.runs[0] == first


def test_late() -> None:
    world = ScheduleWorld(grace=30)
    assert not is_late(world.schedule, world.state, START + MINUTE * 1.4)
    assert is_late(world.schedule, world.state, START + MINUTE * 1.6)
    assert not is_late(world.schedule, replace(world.state, paused_by="ann"), START + MINUTE * 1.6)


def test_after_the_clock_of_the_server_was_ahead_a_schedule_is_late_until_it_is_resumed() -> None:
    world = ScheduleWorld()
    world.finish(world.claim(START + 999 * MINUTE), START + 999 * MINUTE)
    now = START + 5.5 * MINUTE
    assert world.claim(now) is None
    assert is_late(world.schedule, world.state, now)
    world.state = resume(replace(world.state, paused_by="ann"), now) or world.state
    assert not is_late(world.schedule, world.state, now)
    assert world.work_off(START + 6 * MINUTE) == [START + 6 * MINUTE]


def test_resuming_on_a_host_that_is_a_little_behind_repeats_nothing() -> None:
    world = ScheduleWorld()
    world.finish(world.claim(START + MINUTE), START + MINUTE)
    world.state = resume(replace(world.state, paused_by="ann"), START + 0.99 * MINUTE) or world.state
    assert not world.work_off(START + MINUTE)


def test_resuming_skips_what_was_due_during_the_pause():
    world, now = ScheduleWorld(), START + 5.5 * MINUTE
    assert resume(world.state, now) is None
    world.state = resume(pause(world.state, "ann"), now)
    assert world.work_off(now) == []


def test_another_timetable_counts_from_now_on() -> None:
    world = ScheduleWorld()
    other = Schedule("report", print, every=7)
    assert adopt(world.schedule, world.state, START + 9 * MINUTE) is None
    state = adopt(other, world.state, START + 9 * MINUTE)
    assert state is not None
    assert (state.after, state.timetable) == (START + 9 * MINUTE, "every 7 s")
    assert adopt(other, world.state, START - MINUTE) == replace(state, after=START)  # on a host whose clock is behind


def test_state_that_the_back_end_has_lost_begins_anew() -> None:
    world = ScheduleWorld()
    world.state = ScheduleState()
    assert world.claim(START + 5.5 * MINUTE) is None
    assert wake_at(world.schedule, world.state) == START + 6 * MINUTE


def test_tokens_fall_neither_with_a_pause_nor_with_a_lost_state():
    world = ScheduleWorld()
    token = world.claim(START + MINUTE).token
    assert pause(world.state, "ann").token == token < ScheduleWorld().claim(START + 2 * MINUTE).token


ANEW = ScheduleState(timetable="every 60 s")
USED = replace(ANEW, token=7)
PAUSED_BY_AN_OLDER_RELEASE = replace(ANEW, paused_by="ann")


@pytest.mark.parametrize(
    ("before", "found", "restored"),
    [
        (pause(USED, "ann"), ANEW, replace(USED, paused_by="ann")),
        (pause(ANEW, "ann"), ANEW, replace(ANEW, paused_by="ann", token=1)),
        (PAUSED_BY_AN_OLDER_RELEASE, ScheduleState(), ScheduleState(paused_by="ann", token=1)),
        (PAUSED_BY_AN_OLDER_RELEASE, ANEW, None),
        (pause(USED, "ann"), USED, None),
        (pause(USED, "ann"), replace(ANEW, paused_by="bob"), None),
        (USED, ANEW, None),
    ],
)
def test_pause_is_restored_only_if_the_backend_has_lost_it(before, found, restored):
    assert keep_pause(before, found) == restored


class TestRequestsAndPauses:
    def test_run_requested_during_a_pause_starts_alone(self) -> None:
        world = ScheduleWorld(missed="all")
        world.state = request_run(pause(world.state, "ann"), "bob", START + 5 * MINUTE)
        assert request_run(world.state, "bob", START + 6 * MINUTE) is None
        assert not is_late(world.schedule, world.state, START + 999 * MINUTE)
        assert world.work_off(START + 9 * MINUTE) == [START + 5 * MINUTE]
        assert world.state.paused_by == "ann"

    @pytest.mark.parametrize("paused_by", ["", "eve"])
    def test_pause_cancels_a_requested_run(self, paused_by: str) -> None:
        world = ScheduleWorld()
        requested = request_run(replace(world.state, paused_by=paused_by), "bob", START)
        world.state = resume(pause(requested, "ann"), START)
        assert world.work_off(START) == []

    def test_pause_keeps_a_retry_for_later(self) -> None:
        world = ScheduleWorld()
        world.state = pause(replace(world.state, requests=(RunRequest(START, "bob", attempt=2),)), "ann")
        assert world.work_off(START) == []
        world.state = resume(world.state, START)
        assert world.work_off(START) == [START]

    def test_request_that_an_earlier_release_left_in_a_pause_starts_only_on_demand(self) -> None:
        world = ScheduleWorld()
        world.state = replace(world.state, paused_by="ann", requests=(RunRequest(START, "bob"),))
        assert world.work_off(START + MINUTE) == []
        world.state = request_run(world.state, "ann", START + MINUTE)
        assert world.work_off(START + MINUTE) == [START]

    def test_run_that_is_given_back_during_a_pause_still_starts(self) -> None:
        world = ScheduleWorld()
        world.state = request_run(pause(world.state, "ann"), "bob", START)
        run = world.claim(START)
        world.state = give_back(world.state, run)
        assert world.work_off(START) == [START]
