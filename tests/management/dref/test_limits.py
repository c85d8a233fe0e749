"""`manage.py dref limits`."""

import pytest

from dref_django import Limit
from dref_django.management.dref.console import exits
from tests.limits.conftest import clock, own_limits, passes  # noqa: F401
from tests.management.conftest import dref

pytestmark = pytest.mark.usefixtures("clock")


def test_lists_shows_and_resets():
    logins = Limit("login", "2/m", "100/d")
    passes(logins, 3, 7)
    assert dref("limits").out == "login  2/m, 100/d  (unavailable: refuse)\n"
    assert dref("limits", "--json").records == [{"name": "login", "rates": ["2/m", "100/d"], "unavailable": "refuse"}]
    assert [line.split() for line in dref("limits", "login", "7").out.splitlines()[1:]] == [
        ["7", "2/m", "2", "0", "60.0", "s"],
        ["7", "100/d", "2", "98"],
    ]
    assert [each["used"] for each in dref("limits", "login", "8", "--json").records] == [0, 0]
    assert [dref("limits", "login", "7", "--reset").code for _ in range(2)] == [exits.OK, exits.NO]
    assert logins.take(7)


def test_resets_a_limit_that_is_made_at_run_time():
    Limit("plan", "1/m").take("ada")
    assert "The limit 'plan' is not declared" in dref("limits", "plan", "ada").err
    assert dref("limits", "plan", "--reset").code == exits.USAGE
    assert dref("limits", "plan", "ada", "--reset").code == exits.OK
    assert Limit("plan", "1/m").take("ada")
