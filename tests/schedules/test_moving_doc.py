"""The examples of docs/reference/moving_to_schedules.md run, and so does each job that they schedule."""

import sys
import threading
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from types import ModuleType
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from celery import Celery
from celery.schedules import crontab
from django.test import override_settings

from dref_django.schedules import records
from dref_django.schedules.checks import check_schedules
from dref_django.schedules.declared import schedules
from dref_django.schedules.rules import Outcome
from dref_django.schedules.scheduler import Scheduler
from dref_django.schedules.timetable import Cron
from dref_django.testing import ManualClock
from tests.support.examples import run_examples
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

PAGE = "docs/reference/moving_to_schedules.md"


@pytest.fixture
def done(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[str]:
    """What the jobs of the page's shop have done. Its Celery tasks run where they are enqueued."""
    did: list[str] = []
    app = Celery(set_as_current=False)
    task: Callable[..., Any] = app.task
    app.conf.update(task_always_eager=True, task_eager_propagates=True)

    @task
    def send_reminders() -> None:
        did.append("reminders")

    @task
    def refresh_prices(currency: str) -> None:
        did.append(currency)

    def nightly_billing() -> None:
        did.append("billing")

    def import_orders() -> None:
        did.append("orders")

    shop = {
        "shop": (),
        "shop.tasks": (send_reminders, refresh_prices),
        "shop.billing": (nightly_billing,),
        "shop.cron": (import_orders,),
    }
    for name, functions in shop.items():
        module = ModuleType(name)
        vars(module).update({function.__name__: function for function in functions})
        monkeypatch.setitem(sys.modules, name, module)
    script = tmp_path / "backup.sh"
    script.write_text("#!/bin/sh\ntouch backup\n")
    script.chmod(0o700)
    monkeypatch.chdir(tmp_path)
    return did


def assert_every_job_runs(request: pytest.FixtureRequest) -> None:
    assert check_schedules() == []
    names = [schedule.name for schedule in schedules()]
    assert len(names) == 7
    with installed(make("memory", request)) as backend:
        backend.clock = ManualClock()  # or a job whose minute begins meanwhile would run twice
        scheduler = Scheduler("default")
        thread = threading.Thread(target=scheduler.run)
        thread.start()
        try:
            for name in names:
                assert records.run_now(name, "ann")
            wait_until(lambda: all(each.last and each.last.ended for each in records.statuses()), "all jobs", PATIENCE)
        finally:
            scheduler.stop()
            thread.join()
        assert {each.schedule.name: each.last and each.last.outcome for each in records.statuses()} == dict.fromkeys(
            names, Outcome.OK
        )


@override_settings(SESSION_ENGINE="django.contrib.sessions.backends.cache")
def test_every_new_line_starts_its_job(request: pytest.FixtureRequest, done: list[str], tmp_path: Path) -> None:
    assert run_examples(PAGE, then=lambda: assert_every_job_runs(request))
    assert sorted(done) == ["EUR", "billing", "orders", "reminders", "reminders"]
    assert (tmp_path / "backup").exists()


def test_celery_wants_both_days_and_a_crontab_one_of_them() -> None:
    now, app = datetime(2026, 6, 3, tzinfo=UTC), Celery(set_as_current=False)
    both = crontab(minute="0", hour="0", day_of_month="1", day_of_week="mon", app=app, nowfun=lambda: now)
    assert now + both.remaining_estimate(now) == datetime(2027, 2, 1, tzinfo=UTC)
    assert Cron("0 0 1 * mon", ZoneInfo("UTC")).next(now) == datetime(2026, 6, 8, tzinfo=UTC)
