"""A duration is spelt in one way, wherever it is given."""

from contextlib import suppress
from datetime import timedelta

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.test import override_settings
from hypothesis import given
from hypothesis import strategies as st

from dref_django import DRef, InvalidValue, Lock, Presence
from dref_django.backends import settings as conf
from dref_django.inputs.reader import read_json, read_text
from dref_django.limits.rates import windows_of
from dref_django.live import settings
from dref_django.refs import catalog
from dref_django.schedules.cron_line import read_line
from dref_django.series.spans import span
from dref_django.testing import ManualClock, isolate
from tests.support.near_valid import altered_text, many_examples


def ttl_after(write):
    with isolate(clock=ManualClock()):
        write(DRef("code", 0))
        return catalog.find("code").left


def live_setting(text):
    with override_settings(DREF_LIVE={"RECHECK": text}):
        return settings.configured().recheck


def backend_setting(text):
    with override_settings(DREF_BACKEND={"BACKEND": "memory", "LOCK_TIMEOUT": text}):
        return conf.configuration("default").params.lock_timeout


PLACES = {
    "form": lambda text: read_text("x", timedelta, text).total_seconds(),
    "json": lambda text: read_json("x", list[timedelta], f'["{text}"]')[0].total_seconds(),
    "shell": lambda text: ttl_after(lambda ref: call_command("dref", "set", ref.name, "1", "--ttl", text)),
    "ttl": lambda text: ttl_after(lambda ref: ref.set(1, ttl=text)),
    "lock": lambda text: Lock("x", ttl=text).ttl,
    "presence": lambda text: Presence("x", ttl=text).ttl,
    "series": lambda text: span("window", text),
    "rate": lambda text: windows_of([f"5/{text}"])[0].period / 1e6,
    "pair": lambda text: windows_of([(5, text)])[0].period / 1e6,
    "cron": lambda text: read_line(f"@every {text}").every,
    "live": live_setting,
    "backend": backend_setting,
}
SPELLINGS = {
    "4h": 14400,
    "4 Hours": 14400,
    "90d": 7776000,
    "1h30m": 5400,
    "1h 1 min": 3660,
    "5 min": 300,
    "1.1h": 3960,
}


@pytest.mark.parametrize("place", PLACES)
def test_duration_means_the_same_everywhere(place):
    assert {text: PLACES[place](text) for text in SPELLINGS} == SPELLINGS


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("text", ["1h30", "1,500h", "1 month", "5 mn", "5m ago"])
def test_unclear_duration_is_refused(place, text):
    with pytest.raises((ValueError, InvalidValue, CommandError, ImproperlyConfigured)):
        PLACES[place](text)


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize(("text", "seconds"), [("1,5h", 5400), ("-5m", -300)])
def test_only_a_value_that_people_type_has_a_decimal_comma_or_a_sign(place, text, seconds):
    if place in ("form", "json"):
        assert PLACES[place](text) == seconds
    else:
        with pytest.raises((ValueError, InvalidValue, CommandError, ImproperlyConfigured)):
            PLACES[place](text)


def test_capital_m_is_a_minute_only_where_it_was_one():
    assert PLACES["cron"]("5M") == 300
    with pytest.raises(ValueError, match='may have units: "90s"'):
        Lock("x", ttl="5M")


def test_form_refuses_a_point_that_may_group_thousands():
    with pytest.raises(InvalidValue, match=r"two ways. For example: 500ms, 30s, 1h 30m"):
        PLACES["form"]("1.500 s")


ERRORS = {
    "form": InvalidValue,
    "json": InvalidValue,
    "shell": CommandError,
    "ttl": InvalidValue,
    "live": ImproperlyConfigured,
    "backend": ImproperlyConfigured,
}


@many_examples
@given(st.sampled_from(list(PLACES)), altered_text(*SPELLINGS, "90", "1 02:00:00", "P1DT2H"))
def test_any_text_is_a_duration_or_is_refused(place, text):
    with suppress(ERRORS.get(place, ValueError)):
        PLACES[place](text)
