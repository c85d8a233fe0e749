"""What logs, series and limits share: how they are named and declared."""

import copy
import gc
import pickle
from functools import partial

import pytest

from dref_django import InvalidName, Limit, Log, Series
from dref_django.limits.limit import declared_limits
from dref_django.logs.log import declared_logs, known_log
from dref_django.series.series import declared_series, known_series

ALIAS = "nowhere"
"""No other test looks for declarations on it."""


def limit(name, **options):
    return Limit(name, "5/m", **options)


def declared():
    found = [*declared_logs(ALIAS).values(), *declared_series(ALIAS).values(), *declared_limits()]
    return [each for each in found if each.using == ALIAS]


@pytest.fixture(params=[Log, Series, limit])
def make(request):
    return partial(request.param, using=ALIAS)


def test_long_name_is_refused_with_its_kind(make):
    with pytest.raises(
        InvalidName, match=f"a {make.func.__name__.lower()} may have at most 100 characters; this one has 101"
    ):
        make("n" * 101)


def test_copies_are_alike_and_do_not_count_as_declared(make):
    original = make("orders")
    copies = [copy.copy(original), copy.deepcopy(original), pickle.loads(pickle.dumps(original))]  # noqa: S301
    assert {repr(each) for each in copies} == {repr(original)}
    assert declared() == [original]
    del original
    gc.collect()
    assert declared() == []


def test_of_two_logs_the_first_counts_while_it_lives():
    first, second = Log("twice", using=ALIAS), Log("twice", using=ALIAS)
    assert known_log("twice", ALIAS) is declared_logs(ALIAS)["twice"] is first
    del first
    gc.collect()
    assert known_log("twice", ALIAS) is second


def test_of_two_series_the_last_counts_while_it_lives():
    first, second = Series("twice", using=ALIAS), Series("twice", using=ALIAS)
    assert known_series("twice", ALIAS) is declared_series(ALIAS)["twice"] is second
    del second
    gc.collect()
    assert known_series("twice", ALIAS) is first
