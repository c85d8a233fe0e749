"""Adding to a series and reading it."""

import decimal
import random
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest
from django.db import transaction as database
from django.utils import timezone

from dref_django import DRefError, InvalidName, InvalidValue, Series, backends, join_transaction, transaction
from dref_django.backends.contents import all_rows
from dref_django.core.commands import Write
from dref_django.series.head import head_name
from dref_django.testing import isolate
from tests.series.conftest import NOON, added, clock_at, series, totals
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


def values(points):
    return [point.value for point in points]


def stored_rows():
    return list(all_rows(backends.get_backend().execute, values=False))


@pytest.mark.usefixtures("every_backend")
class TestOnEveryBackEnd:
    def test_every_resolution_has_every_statistic(self, call):
        revenue = series()
        for value in (Decimal("0.10"), Decimal("0.20"), 3):
            call(revenue, "add", value)
            call(revenue, "flush")
        assert totals(revenue) == [Decimal("3.30")] * 3
        found = [call(revenue, "total", "1h", of) for of in ("count", "mean", "min", "max")]
        assert found == [3, Decimal("1.1"), Decimal("0.1"), 3]
        assert sum(values(call(revenue, "points", "24h"))) == Decimal("3.30")
        call(revenue, "delete")
        assert totals(revenue) == [0, 0, 0]

    def test_written_by_itself(self):
        signups = Series("signups", flush_interval=0.02)
        signups.add()
        wait_until(lambda: signups.total("1h") == 1, "the write", PATIENCE)


@pytest.mark.usefixtures("clock")
class TestPoints:
    def test_one_for_each_step_and_the_last_is_running(self, clock):
        latency = added(series(), 1, 3)
        clock.advance(125)
        added(latency, 5)
        assert latency.points("4m", step="1m") == [
            (NOON + timedelta(minutes=minute), value) for minute, value in [(-1, 0), (0, 4), (1, 0), (2, 5)]
        ]
        assert values(latency.points("4m", "mean", step="1m")) == [None, 2, None, 5]
        assert values(latency.points("4m", "max", step="2m")) == [3, 5]

    @pytest.mark.parametrize(("window", "count"), [("1h", 360), ("24h", 1440), ("1d", 1440), ("1w", 168), ("5s", 1)])
    def test_the_finest_step_that_is_kept_for_the_window(self, window, count):
        assert len(added(series(), 1).points(window)) == count

    def test_what_is_not_kept_is_refused(self):
        with pytest.raises(ValueError, match="cannot show 365d: it keeps 10s for 1h, 1m for 1d, 1h for 90d"):
            series().points("1y")
        with pytest.raises(ValueError, match="cannot show 7d in steps of 5m"):
            series().points("7d", step="5m")
        with pytest.raises(ValueError, match="of= must be one of 'sum'"):
            series().points("7d", "median")

    def test_old_values_expire_resolution_by_resolution(self, clock):
        revenue = added(series(), 7)
        clock.advance(timedelta(hours=23))
        assert totals(revenue) == [0, 7, 7]
        clock.advance(timedelta(days=88))
        assert totals(revenue) == [0, 0, 7]
        clock.advance(timedelta(days=100))
        assert stored_rows() == []

    def test_a_day_begins_at_local_midnight_also_when_clocks_change(self):
        berlin = ZoneInfo("Europe/Berlin")
        now = datetime(2099, 3, 30, 0, 30, tzinfo=berlin)
        with isolate(clock=clock_at(now)), timezone.override(berlin):
            hours = series()
            for hour in range(100):
                hours.add(at=now.astimezone(UTC) - timedelta(hours=hour))
            hours.flush()
            days = [(f"{time:%d %H:%M}", value) for time, value in hours.points("3d", step="1d")]
            assert days == [("28 00:00", 24), ("29 00:00", 23), ("30 00:00", 1)]
            assert hours.total("1d", step="1d") == 1
            assert {point.time.weekday() for point in hours.points("4w", step="1w")} == {0}

    @pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin"])
    @pytest.mark.parametrize("keep", [{"1h": "90d", "1d": "2y"}, {"1d": "2y"}])
    @pytest.mark.parametrize(("window", "step"), [("4w", "1w"), ("52w", "1w"), ("52w", "2w")])
    def test_weeks_start_on_monday(self, zone, keep, window, step):
        with timezone.override(zone):
            sales = added(series(keep=keep), 1)
            points = sales.points(window, step=step)
            assert {point.time.weekday() for point in points} == {0}
            assert points[-1].value == 1

    def test_sunday_and_monday_are_in_different_weeks(self):
        monday = (NOON - timedelta(days=NOON.weekday())).replace(hour=0)
        sales = series(keep={"1d": "2y"})
        added(sales, 1, at=monday - timedelta(seconds=1))
        added(sales, 2, at=monday)
        assert sales.points("2w", step="1w") == [(monday - timedelta(weeks=1), 1), (monday, 2)]

    @pytest.mark.parametrize("keep", [{"1w": "9y"}, {"1d": "30d", "1w": "9y"}, {"1d": "2y", "1w": "9y"}])
    def test_stored_weeks_start_on_thursday(self, keep):
        points = added(series(keep=keep), 1).points("52w", step="1w")
        assert {point.time.weekday() for point in points} == {3}

    def test_a_zone_with_half_hours_takes_the_finer_step(self):
        with timezone.override("Asia/Kolkata"):
            (today,) = added(series(), 1).points("1d", step="1d")
            assert (f"{today.time:%H:%M}", today.value) == ("00:00", 1)

    def test_without_time_zones_times_are_naive(self, settings):
        settings.USE_TZ = False
        at = NOON.astimezone().replace(tzinfo=None)
        assert added(series(), 2, at=at).points("10s") == [(at, 2)]

    def test_the_past_can_be_added(self, caplog):
        orders = series()
        for hour in range(3000):
            orders.add(at=NOON - timedelta(hours=hour))
        orders.flush()
        assert values(orders.points("90d")) == [1] * 2160
        assert "values that are older than its retention period" in caplog.text


@pytest.mark.usefixtures("clock")
class TestNumbers:
    def test_decimals_are_exact_whatever_the_context(self):
        large, small = Decimal("1" + "0" * 30 + ".01"), Decimal("1E-20")
        with decimal.localcontext(prec=2, traps=[decimal.Inexact, decimal.FloatOperation]):
            found = totals(added(added(series(), large, small), small, 0.5))
        assert set(map(str, found)) == {"1" + "0" * 30 + ".51000000000000000002"}

    def test_the_values_of_one_answer_have_one_type(self, clock):
        mixed = added(series(), 0.1)
        clock.advance(10)
        assert [repr(value) for value in values(added(mixed, 2).points("30s"))] == ["0.0", "0.1", "2.0"]
        clock.advance(10)
        assert sum(values(added(mixed, Decimal("0.20")).points("1m"))) == Decimal("2.30")

    def test_integers_do_not_overflow(self):
        assert added(series(), 2**63, 2**63, 2**63).total("1h") == 3 * 2**63

    @pytest.mark.parametrize(
        "value",
        [
            float("nan"),
            float("inf"),
            -float("inf"),
            Decimal("NaN"),
            Decimal("sNaN"),
            Decimal("Infinity"),
            "5",
            True,
            None,
            [1],
            1j,
            10**38,
            1e300,
            Decimal("1E+99999"),
            Decimal("1E-99999"),
            timedelta(1),
        ],
    )
    def test_what_is_no_finite_number_is_refused(self, value):
        revenue = series()
        for add in (revenue.add, revenue.on_commit().add):
            with pytest.raises(InvalidValue, match="the series 'revenue' takes"):
                add(value)
        assert added(revenue).total("1h", "count") == 0

    @pytest.mark.parametrize("at", [NOON.replace(tzinfo=None), NOON.date(), "today", NOON + timedelta(days=1)])
    def test_a_wrong_time_is_refused(self, at):
        with pytest.raises(InvalidValue, match=r"time zone|future"):
            series().add(at=at)

    def test_ninety_days_of_money_take_under_100_kb(self):
        revenue, dice = series(), random.Random(1)
        for step, count in [(10, 360), (60, 1440), (3600, 2160)]:
            for number in range(count):
                revenue.add(Decimal(dice.randrange(10**7)) / 100, at=NOON - timedelta(seconds=number * step))
        revenue.flush()
        assert sum(row.size for row in stored_rows()) < 100_000


class TestDeclaring:
    @pytest.mark.parametrize(
        ("keep", "message"),
        [
            ({}, "must be a dict"),
            ("90d", "must be a dict"),
            ({"1x": "1d"}, "a step must be whole seconds"),
            ({"1M": "1y"}, "a step must be whole seconds"),
            ({"0s": "1d"}, "a step must be"),
            ({"0.5s": "1d"}, "a step must be"),
            ({True: "1d"}, "a step must be"),
            ({"1m": None}, "the time for '1m' must be"),
            ({"1m": float("nan")}, "the time for '1m' must be"),
            ({"1m": "-1d"}, "the time for '1m' must be"),
            ({"1d": "1m"}, "The step comes first"),
            ({"1m": "1d", "60s": "2d"}, "the step 1m twice"),
            ({"1s": "1y"}, "31,536,000 buckets"),
        ],
    )
    def test_a_malformed_keep_is_refused(self, keep, message):
        with pytest.raises(ValueError, match=f"keep of the series 'a'.*{message}"):
            Series("a", keep)

    def test_times_may_be_text_seconds_or_timedeltas(self):
        assert Series("a", {timedelta(hours=1): "1w", 60: "1.5h"}).keep == {"1m": "90m", "1h": "7d"}

    @pytest.mark.parametrize("name", ["", "a" * 101, "a\n", None])
    def test_a_wrong_name_is_refused(self, name):
        with pytest.raises(InvalidName):
            Series(name)


@pytest.mark.usefixtures("clock")
class TestTransactions:
    def test_a_function_that_may_run_again_cannot_add(self):
        revenue = series()
        with transaction():
            with pytest.raises(DRefError, match="on_commit"):
                revenue.add()
            revenue.on_commit().add(2)
        assert added(revenue).total("1h") == 2

    @pytest.mark.django_db(transaction=True)
    def test_added_when_the_database_commits(self):
        revenue = series()
        with suppress(ZeroDivisionError), database.atomic():
            revenue.on_commit().add(3)
            raise ZeroDivisionError
        with database.atomic():
            revenue.on_commit().add(4)
            assert added(revenue).total("1h") == 0
        assert added(revenue).total("1h") == 4


@pytest.mark.django_db(databases=["pg"], transaction=True)
def test_a_joined_transaction_adds_only_at_its_commit():
    revenue = series()
    with isolate({"BACKEND": "postgres", "OPTIONS": {"DATABASE_ALIAS": "pg"}}):
        with database.atomic("pg"), join_transaction():
            for refused in (revenue.add, revenue.flush, revenue.delete):
                with pytest.raises(DRefError, match="outside any transaction"):
                    refused()
            revenue.on_commit("pg").add(2)
            assert revenue.total("1h") == 0
        assert added(revenue).total("1h") == 2


def test_an_isolated_test_has_its_own_values(clock):
    revenue = series()
    revenue.add(1)
    with isolate():
        assert added(revenue, 10).total("1h") == 10
        revenue.add(100)
    assert added(revenue).total("1h") == 1


def test_a_damaged_series_says_so_and_keeps_the_new_values(clock):
    revenue = added(series(), 1)
    (head,) = [row for row in all_rows(backends.get_backend().execute) if row.name == head_name("revenue")]
    backends.get_backend().execute([Write(head.name, b"\x91\x02")])
    with pytest.raises(InvalidValue, match=r"1 value with the sum 2 will be written later.*newer release"):
        added(revenue, 2)
    backends.get_backend().execute([Write(head.name, head.data)])
    assert added(revenue).total("1h") == 3
