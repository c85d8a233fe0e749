"""Cron lines as people have them, and Celery's crontab() beside Celery itself."""

import random
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

import pytest
from celery import Celery, current_app
from celery.schedules import crontab

from dref_django import schedule
from dref_django.schedules.checks import check_schedules
from dref_django.schedules.declared import schedules
from dref_django.schedules.timetable import read_timetable
from tests.support.examples import run_examples

START = datetime(2026, 7, 1, tzinfo=UTC)


def occurrences(expression, count=40, **options):
    timetable, found = read_timetable(expression, **options), [START]
    for _ in range(count):
        found.append(timetable.next(found[-1]))
    assert timetable.last(found[-1] - timedelta(seconds=1)) == found[-2]
    return found[1:]


@pytest.mark.parametrize(
    ("typed", "plain"),
    [
        ("@hourly", "0 * * * *"),
        ("@daily", "0 0 * * *"),
        (" @Midnight\r\n", "0 0 * * *"),
        ("@weekly", "0 0 * * sun"),
        ("@monthly", "0 0 1 * *"),
        ("@yearly", "0 0 1 jan *"),
        ("@annually", "0 0 1 jan *"),
        ("0 3 * * sat-sun", "0 3 * * 6,0"),
        ("0 3 * * mon-sun", "0 3 * * *"),
        ("0 3 * * 5-1", "0 3 * * 5,6,0,1"),
        ("0 3 * * 7-2", "0 3 * * 0,1,2"),
        ("0 3 * * fri-tue/2", "0 3 * * fri,sun,tue"),
        ("0 3-3 * * *", "0 3 * * *"),
        ("0 22-2 * * *", "0 22,23,0,1,2 * * *"),
        ("0 21-4/2,12 * * *", "0 21,23,1,3,12 * * *"),
        ("58-1 3 30-2 nov-feb *", "58,59,0,1 3 30,31,1,2 11,12,1,2 *"),
        ("0 3 1 * mon-sun", "0 3 * * *"),  # one of the two days is enough
        ("0 3 * January,sept Monday-THURS", "0 3 * 1,9 1-4"),
        ("0 3 * april,jul tuesday#2", "0 3 * 4,7 2#2"),
        ("0 3 * * friL", "0 3 * * 5L"),
        ("0 3 ? * 1", "0 3 * * mon"),
        ("0 3 15 * ?", "0 3 15 * *"),
        ("0 15 10 ? * MON-FRI", "15 10 * * 1-5"),
        ("0 0/5 14 * * ? *", "*/5 14 * * *"),
        ("0 30 2 * * 1", "30 2 * * mon"),
        ("\ufeff0\u00a03\t* *  mon\u2013fri\u200b\r\n", "0 3 * * 1-5"),
        ("0, 30 3 * * mon - wed, fri", "0,30 3 * * 1-3,5"),
        ('"0 3 * * *"', "0 3 * * *"),
        ("\u201c0 3 * * *\u201d", "0 3 * * *"),
        ("\uff10 \uff13 \uff0a * *", "0 3 * * *"),
        ("# m h dom mon dow\n00 03 * * mon#1  # billing", "0 3 * * 1#1"),
    ],
)
def test_spelling_has_the_times_of_the_plain_line(typed, plain):
    assert occurrences(typed) == occurrences(plain)


@pytest.mark.parametrize(
    ("typed", "cause"),
    [
        ("", "five fields"),
        ("0 3 * *", "five fields"),
        ("0 3 * * * /usr/bin/backup", "no command"),
        ("0 3 * * * root backup", "seventh field, 'backup'"),
        ("0 0 3 * * ? 2027", "a year"),
        ("0 12 * * ? *", "in the place of the month"),
        ("0 0 12 ? * 2-6", "1 is Sunday in Quartz"),
        ("0 0 12 ? * 6L", "1 is Sunday in Quartz"),
        ("0 3 * * mon 0", "Bad month .the first of six fields is the second"),
        ("0 25-2 * * *", "Bad hour"),
        ("0 22-2/0 * * *", "Bad hour"),
        ("0 22-25 * * *", "Bad hour"),
        ("0 3 * * 8-2", "Bad day-of-week"),
        ("0 3 * * fri-s", "Bad day-of-week"),
        ("0 3 * * monkey", "Bad day-of-week"),
        ("0 3 * * march", "Bad day-of-week"),
        ("0 3 * * mon,", "Bad day-of-week"),
        ("@reboot", "no single start time"),
        ("@dayly", "@daily"),
        ("@every 5", "such as @every 1h30m"),
        ("@every 5ms", "1 or more"),
        ("@every 0s", "1 or more"),
        ("CRON_TZ=Asia/Tokyo @every 1d", "takes no time zone"),
        ("CRON_TZ=Europe/Berln 0 3 * * *", "'Europe/Berln' is not a known time zone"),
    ],
)
def test_wrong_or_ambiguous_line_is_refused_with_the_cause(typed, cause):
    with pytest.raises(ValueError, match=cause):
        read_timetable(typed)


def test_every_is_a_period():
    assert read_timetable("@every 1h 30m").key == read_timetable(None, every=5400).key


class TestTimeZones:
    @pytest.mark.parametrize(
        ("typed", "zone"),
        [
            ("CRON_TZ=Asia/Tokyo 0 0 * * *", None),
            ('CRON_TZ="Asia/Tokyo"\n0 0 * * *', None),
            ("TZ=Asia/Tokyo @daily", ZoneInfo("Asia/Tokyo")),
            ("@daily", ZoneInfo("Asia/Tokyo")),
            ("@daily", " asia/tokyo"),
            ("@daily", timezone(timedelta(hours=9))),
        ],
    )
    def test_ways_to_name_one(self, typed, zone):
        schedule(typed, timezone=zone)(print)
        assert schedules()[0].timetable.next(START) == START + timedelta(hours=15)

    def test_two_that_differ_are_refused(self):
        with pytest.raises(ValueError, match="Asia/Tokyo, and timezone= names UTC"):
            read_timetable("CRON_TZ=Asia/Tokyo @daily", timezone=UTC)

    @pytest.mark.parametrize("zone", [tzinfo(), 2])
    def test_one_without_a_name_is_refused(self, zone):
        with pytest.raises(ValueError, match="has no name"):
            read_timetable("@daily", timezone=zone)


class TestStoredText:
    """A timetable whose key changes counts as new, and what was missed during the deployment is not made up for."""

    @pytest.mark.parametrize("line", ["0 3 * * mon-fri", " 00  3\t* JAN Sun-Sat\n", "*/5 * * L * 5L", "0 3 1-7 * 7"])
    def test_line_of_an_earlier_release_keeps_its_key(self, line):
        assert read_timetable(line, timezone="Europe/Berlin").key == f"{line} Europe/Berlin"

    @pytest.mark.parametrize(
        ("new", "old"),
        [("@daily", "0 0 * * *"), ("0 3 ? * monday", "0 3 * * mon"), (crontab(minute="*/10"), "*/10 * * * *")],
    )
    @pytest.mark.parametrize("zone", [UTC, ZoneInfo("UTC")])
    def test_new_spelling_has_the_key_of_the_old_one(self, new, old, zone):
        assert read_timetable(new, timezone=zone).key == f"{old} UTC"


class TestCelery:
    @pytest.fixture
    def app(self):
        before = current_app._get_current_object()
        with Celery("shop") as app:
            app.conf.timezone = "Asia/Tokyo"
            yield app
        before.set_current()

    def test_times_are_those_of_celery(self, app):
        choices = {
            "minute": [0, "*/20", "50-10/7", [5, 6, 7]],
            "hour": ["*", 3, "22-2", "*/5"],
            "day_of_week": ["*", "monday", "sat-sun", "*/2", "fri-tue/2"],
            "day_of_month": ["*", 13, "1-7,15-21", "*/3", "28-2"],
            "month_of_year": ["*", "*/3", "nov-feb"],
        }
        pick = random.Random(1).choice
        for _ in range(60):
            fields = {name: pick(values) for name, values in choices.items()}
            theirs = [START]
            for _ in range(8):
                entry = crontab(**fields, app=app, nowfun=lambda now=theirs[-1]: now)
                theirs.append(theirs[-1] + entry.remaining_estimate(theirs[-1]))
            assert occurrences(crontab(**fields), 8) == theirs[1:], fields

    def test_both_days_must_match(self, app):
        timetable = read_timetable(crontab(0, 9, day_of_month=13, day_of_week="fri"))
        assert timetable.next(START) == datetime(2026, 11, 13, tzinfo=UTC)
        assert timetable.words == "At 09:00 on the 13th day of month if it's on Friday (Asia/Tokyo)"
        assert timetable.key != read_timetable("0 9 13 * 5", timezone="Asia/Tokyo").key

    def test_another_thread_has_the_same_time_zone(self, app):
        schedule(crontab(0, 9))(print)
        with ThreadPoolExecutor() as other:
            assert other.submit(lambda: schedules()[0].timetable.key).result() == "0 9 * * * Asia/Tokyo"

    def test_timezone_replaces_that_of_the_app(self, app):
        assert read_timetable(crontab(0, 9), timezone="Europe/Berlin").key == "0 9 * * * Europe/Berlin"


def test_examples_of_the_page_run():
    assert run_examples("docs/reference/schedules.md")
    assert len(schedules()) == 1
    assert not check_schedules()
