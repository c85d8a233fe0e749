"""A deploy changes `keep`, while processes of the release before still run."""

import itertools
from datetime import timedelta

import pytest

from dref_django import backends
from dref_django.backends.contents import all_rows
from tests.series.conftest import NOON, added, series, totals

DAY = timedelta(days=1)


def steps_in_store():
    names = (row.name.partition("\x1f")[2] for row in all_rows(backends.get_backend().execute, values=False))
    return {int(name.partition(":")[0]) for name in names if name != "head"}


def test_a_longer_time_holds_for_what_is_stored(clock):
    old = added(series(keep={"1m": "1d"}), 5, at=NOON - timedelta(hours=20))
    new = added(series(keep={"1m": "5d"}), 1)
    clock.advance(7200)
    added(old, 2)
    clock.advance(3 * DAY)
    assert new.total("5d") == 8


def test_a_read_is_enough_to_apply_it(clock):
    added(series(keep={"1m": "1d"}), 5)
    new = series(keep={"1m": "5d"})
    assert new.total("1h") == 5
    clock.advance(3 * DAY)
    assert new.total("5d") == 5


def test_a_new_step_gets_the_past_and_the_values_of_old_processes(every_backend):
    old = added(series(keep={"1m": "1d"}), 5)
    new = added(series(keep={"5m": "2d", "1h": "90d"}), 1)
    added(old, 2)
    assert totals(new) + totals(old) == [8, 8, 8]


def test_a_finer_step_does_not_hide_the_past(clock):
    added(series(keep={"1h": "30d"}), 5, at=NOON - 2 * DAY)
    new = series(keep={"1m": "30d"})
    for _ in range(20):
        added(new, 1)
        clock.advance(DAY)
    assert new.total("30d") == 25
    assert len(new.points("1d")) == 1440
    unknown, *_, known = new.points("30d", step="1m")
    assert (unknown.value, known.value) == (None, 0)


def test_a_deploy_can_be_undone(clock):
    old = added(series(keep={"1m": "5d", "1h": "90d"}), 1)
    new = series(keep={"1h": "10d"})
    clock.advance(2 * DAY)
    added(new, 2)
    assert totals(old) == [3, 3]


def test_a_step_that_nobody_declares_goes_away(clock):
    added(series(keep={"1m": "1d", "1h": "90d"}), 1)
    new = series(keep={"1h": "90d"})
    for _ in range(11):
        clock.advance(DAY)
        added(new, 1)
    assert (steps_in_store(), new.total("90d")) == ({3600}, 12)


@pytest.mark.parametrize("moment", range(9))
def test_a_value_that_arrives_while_a_step_is_filled_counts_once(clock, monkeypatch, moment):
    old, new = added(series(keep={"1m": "1d"}), 1), series(keep={"5m": "1d"})
    backend, requests = backends.get_backend(), itertools.count()
    send = backend.send

    def interleaved(*arguments):
        if next(requests) == moment:
            added(old, 10)
        return send(*arguments)

    monkeypatch.setattr(backend, "send", interleaved)
    new.total("1h")
    assert totals(new) == [11]
