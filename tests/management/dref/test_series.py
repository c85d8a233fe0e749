"""`manage.py dref series`."""

from decimal import Decimal

import pytest

from dref_django.management.dref.console import exits
from tests.management.conftest import dref
from tests.series.conftest import added, clock, series  # noqa: F401

pytestmark = pytest.mark.usefixtures("clock")


def test_lists_what_is_declared_or_stored():
    added(series("stored", {"1h": "7d"}), 1)
    declared = series("declared", {"1m": "1d"})
    records = {each["name"]: each for each in dref("series", "--json").records}
    assert (records["stored"]["keep"], records[declared.name]["size"]) == ({"1h": "7d"}, 0)
    assert "1h for 7d" in dref("series").out


def test_prints_the_points_of_one_that_this_process_does_not_declare():
    added(series(), Decimal("1.10"), Decimal("2.20"))
    assert [line.split() for line in dref("series", "revenue", "--window", "2h", "--step", "1h").out.splitlines()] == [
        ["TIME", "(UTC)", "SUM", "COUNT", "MEAN", "MIN", "MAX"],
        ["2099-03-04", "11:00:00", "0", "0"],
        ["2099-03-04", "12:00:00", "3.30", "2", "1.65", "1.10", "2.20"],
        ["all", "3.30", "2", "1.65", "1.10", "2.20"],
    ]
    records = dref("series", "revenue", "--json").records
    assert len(records) == 48
    assert (records[-1]["time"], records[-1]["sum"]) == ("2099-03-04T12:00:00+00:00", "3.30")


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["revenu"], exits.NO, "neither declared nor stored"),
        (["revenue", "--window", "soon"], exits.USAGE, "--window must be"),
        (["revenue", "--window", "1y"], exits.USAGE, "cannot show 365d"),
    ],
)
def test_says_what_is_wrong(arguments, code, message):
    added(series(), 1)
    outcome = dref("series", *arguments)
    assert outcome.code == code
    assert message in outcome.err


def test_names_the_back_end_on_which_a_series_is_declared(settings):
    settings.DREF_BACKENDS = {"stats": "memory"}
    hits = series("hits", using="stats")
    assert "--using stats" in dref("series", hits.name).err
