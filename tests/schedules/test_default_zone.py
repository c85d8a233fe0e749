"""A schedule without a time zone of its own follows the setting TIME_ZONE."""

from dref_django import schedule
from dref_django.schedules import records
from dref_django.testing import isolate


def test_changed_times_follow_a_later_change_of_the_setting(settings):
    settings.TIME_ZONE = "America/Lima"
    schedule("0 3 * * *", name="billing")(print)
    with isolate():
        records.change_times("billing", "ann", "0 5 * * *")
        settings.TIME_ZONE = "Asia/Tokyo"
        assert records.statuses()[0].schedule.timetable.key == "0 5 * * * Asia/Tokyo"
