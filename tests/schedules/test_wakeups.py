"""Which states a scheduler reads after somebody has changed a schedule."""

import random
import threading
from dataclasses import replace
from datetime import timedelta

import pytest

from dref_django import DRef, schedule
from dref_django.backups.entries import is_portable
from dref_django.schedules import declared, records, scheduler, undeclared
from dref_django.schedules.due_queue import DueQueue
from dref_django.schedules.states import GROUP, interventions, read, stored_under
from dref_django.schedules.timetable import EPOCH
from dref_django.schedules.wakeups import KEPT, RECENT, Wakeups, recent
from dref_django.streams.hub import get_hub
from tests.schedules.queues import until
from tests.schedules.running import schedulers
from tests.schedules.trouble import YEAR
from tests.support.patience import PATIENCE


@pytest.fixture
def wakeups(any_backend):
    for name in "abc":
        schedule(every=YEAR, name=name)(print)
    seen = Wakeups("default")
    assert seen.take() is None
    return seen


def taken(wakeups):
    until(lambda: wakeups.counter.peek() == wakeups.counter.get())
    return wakeups.take()


def pause_like_the_last_release(name):
    stored_under(name, "default").update(lambda state: replace(state, paused_by="bob"))
    interventions("default").increment()


def test_counter_is_watched_before_the_first_states_are_read(any_backend, wakeups):
    """Or a request just after that read would not wake the scheduler."""
    assert get_hub(any_backend).copy_of(wakeups.counter.name)


def test_each_intervention_is_named_once_and_counted_for_the_last_release(wakeups):
    records.pause("a", "ann")
    records.run_now("b", "ann")
    assert (taken(wakeups), taken(wakeups)) == ({"a", "b"}, set())
    records.change_times("c", "ann", "@daily")
    assert taken(wakeups) == {"c"}
    assert interventions("default").get() == 4
    assert (undeclared.find("default"), is_portable(recent("default").name)) == ([], False)


@pytest.mark.parametrize("older", "abc", ids=["first", "between", "last"])
def test_intervention_of_the_last_release_may_concern_any_schedule(wakeups, older):
    for name in "abc":
        pause_like_the_last_release(name) if name == older else records.pause(name, "ann")
    assert taken(wakeups) is None
    records.resume("a", "ann")
    assert taken(wakeups) == {"a"}


def test_more_interventions_than_are_kept_may_concern_any_schedule(wakeups):
    records.pause("a", "ann")
    for _ in range(KEPT // 2):
        records.pause("b", "ann")
        records.resume("b", "ann")
    assert (taken(wakeups), len(recent("default").get())) == (None, KEPT)


def test_loss_is_noticed_though_the_count_goes_on_where_it_was(wakeups):
    interventions("default").delete()
    Wakeups("default").take()  # another scheduler notices it first
    records.pause("a", "ann")
    assert (taken(wakeups), interventions("default").get()) == (None, 2)


def test_damaged_list_prevents_no_pause(wakeups):
    DRef(RECENT, group=GROUP).set("no list")
    assert records.pause("a", "ann")
    assert taken(wakeups) == {"a"}
    DRef(RECENT, group=GROUP).set("no list")
    pause_like_the_last_release("b")
    assert taken(wakeups) is None


@pytest.mark.parametrize("asked_as", ["own", "former"])
def test_run_on_request_reads_no_other_state(any_backend, monkeypatch, asked_as):
    ran, names, others = threading.Event(), set(), [f"other.{number}" for number in range(20)]
    for name in others:
        schedule(every=YEAR, name=name)(print)
    schedule(every=YEAR, name="own", formerly="former")(ran.set)

    def counted(some):
        names.update(known.schedule.name for known in some)
        read(some)

    with schedulers() as (running,):
        until(lambda: all(running._queue[name] > EPOCH for name in ["own", *others]))
        monkeypatch.setattr(scheduler, "read", counted)
        monkeypatch.setattr(declared, "DECLARED", [declared.Schedule(asked_as, print, every=YEAR)])  # another host
        assert records.run_now(asked_as, "ann")
        assert ran.wait(PATIENCE)
    assert names == {"own"}


def test_schedule_is_found_without_walking_the_others(monkeypatch):
    schedule(every=YEAR, name="a")(print)
    assert declared.find_schedule("b") is None
    schedule(every=YEAR, name="b")(print)
    first, second = declared.DECLARED
    assert declared.find_schedule("a") is first
    monkeypatch.setattr(declared.Schedule, "name", property(lambda _: pytest.fail("walked")), raising=False)
    assert declared.find_schedule("b") is second


def test_checks_are_due_in_the_order_of_their_latest_times():
    dice, queue, expected = random.Random(1), DueQueue(), {}
    for second in dice.sample(range(1000), 1000):
        name, now = dice.choice("abcdefgh"), EPOCH + timedelta(seconds=dice.randrange(1000))
        queue[name] = expected[name] = EPOCH + timedelta(seconds=second)
        assert queue.due(now, 3) == sorted((each for each in expected if expected[each] <= now), key=expected.get)[:3]
        assert queue.first() == min(expected.values())
        assert len(queue._heap) <= 2 * len(expected)


def test_counter_that_is_lost_just_after_it_was_set_is_set_again(any_backend, monkeypatch):
    """A counter that stayed at 0 would show no later loss."""
    wakeups = Wakeups("default")
    with monkeypatch.context() as patch:
        patch.setattr(type(wakeups.counter), "set_if_absent", lambda counter, value: (counter.set(1), counter.delete()))
        assert wakeups.take() is None
    assert taken(wakeups) is None
    assert wakeups.counter.get() == 1
