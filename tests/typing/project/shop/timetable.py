"""Schedules, as the documentation shows them. Not in schedules.py, which Django imports: one is wrong on purpose."""

from datetime import date, datetime, timedelta
from typing import assert_type

from dref_django import current_run, fence, schedule, start_schedules

start_schedules(threads=4)


@schedule("0 3 * * mon-fri", timezone="Europe/Berlin", retry=True)
def nightly_billing() -> None:
    run = current_run()
    if run is not None:
        assert_type(run.planned, datetime)
        assert_type(run.token, int)
        run.check()
        with fence(run):
            pass


@schedule(every=timedelta(minutes=5), missed="skip", overlap="wait")
async def refresh_prices() -> int:
    return 1


@schedule("0 3 * * *", overlap="never")  # error: mypy pyright
def report() -> date:
    return date.today()


assert_type(report(), date)  # it stays what it was
