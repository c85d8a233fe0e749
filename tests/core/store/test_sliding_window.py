"""The promises of the rule behind limits, for any story of tries."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dref_django.core.commands import MAX_LIMIT, MAX_PERIOD, Read, Status, Take, Window
from dref_django.core.store.sliding_window import SLICES, Room, read_tallies, room_in, take
from dref_django.core.store.store import Store

NOW = 1_790_000_000_000_000
SECOND = 1_000_000

limits = st.dictionaries(st.sampled_from((1000, 7000, 100_000, SECOND)), st.integers(3, 40), min_size=1, max_size=3)
windows = limits.map(lambda found: tuple(map(Window._make, found.items())))
STEPS = (0, 1, 999, 1000, 6250, 31_000, 62_500, 333_333, SECOND)
stories = st.lists(st.tuples(st.sampled_from(STEPS), st.integers(1, 3)), min_size=20, max_size=80)


def taken_within(passed, span, now):
    return sum(cost for at, cost in passed if now - at <= span)


@given(windows, stories)
def test_no_span_has_more_than_the_limit_and_room_returns_a_sixteenth_late_at_most(windows, story):
    data, now, passed = None, NOW, []
    for step, cost in story:
        now += step
        decision = take(data, cost, windows, now)
        if decision.wait:
            late = [(period + period // SLICES + 1000, limit) for period, limit in windows]
            assert any(taken_within(passed, span, now) + cost > limit for span, limit in late)
        else:
            data = decision.data
            passed.append((now, cost))
            assert all(taken_within(passed, period, now) + decision.remaining <= limit for period, limit in windows)
            assert read_tallies(data, decision.deadline) == [], "the entry outlives its counts"


@given(windows, stories, st.sets(st.integers(0, 80)))
def test_retry_passes_after_the_wait_and_no_earlier_even_if_the_clock_is_set_back(windows, story, backwards):
    data, now = None, NOW
    for place, (step, cost) in enumerate(story):
        now += -step if place in backwards else step
        decision = take(data, cost, windows, now)
        if decision.wait:
            assert take(data, cost, windows, now + decision.wait - 1).wait == 1
            assert take(data, cost, windows, now + decision.wait).wait == 0
        data = decision.data or data


@given(st.sampled_from((1000, 17_000, SECOND, 60 * SECOND)), st.lists(st.integers(-3, 9), min_size=100, max_size=150))
def test_size_is_bounded_whatever_the_clock_does(period, steps):
    data, now = None, NOW
    for step in steps:
        now += step * period // 100
        data = take(data, 1, [Window(period, MAX_LIMIT)], now).data
        assert len(read_tallies(data, 0)) <= SLICES + 2


def test_room_is_read_without_taking():
    window = Window(SECOND, 2)
    data = take(None, 2, [window], NOW).data
    assert room_in(window, read_tallies(data, NOW), NOW) == Room(0, SECOND + 1000)
    assert room_in(window, read_tallies(data, NOW + 2 * SECOND), NOW + 2 * SECOND) == Room(2, 0)


def test_flood_of_new_names_leaves_no_more_than_one_period_of_them():
    store = Store()
    for number in range(1000):
        store.apply([Take(f"key {number}", 1, (Window(SECOND, 1),))], NOW + number * SECOND // 100)
        assert store.size() <= 110


def test_refusal_leaves_the_entry_as_it_is():
    store, command = Store(), Take("n", 1, (Window(SECOND, 1),))
    store.apply([command], NOW)
    before = store.query([Read("n")], NOW)
    assert store.apply([command], NOW + 1)[0][0].status is Status.OVERFLOW
    assert store.query([Read("n")], NOW) == before


@pytest.mark.parametrize(
    ("cost", "windows"),
    [
        (1, []),
        (1, [(SECOND, 1), (SECOND, 2)]),
        (1, [(0, 1)]),
        (1, [(1500, 1)]),
        (1, [(MAX_PERIOD + 1000, 1)]),
        (1, [(SECOND, MAX_LIMIT + 1)]),
        (0, [(SECOND, 1)]),
        (2, [(SECOND, 5), (2 * SECOND, 1)]),
    ],
)
def test_take_that_can_never_work_cannot_be_made(cost, windows):
    with pytest.raises(ValueError, match=r"period|cost"):
        Take("n", cost, tuple(map(Window._make, windows)))
