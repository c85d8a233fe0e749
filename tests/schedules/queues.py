"""Makes Celery tasks, and waits for what a scheduler does with them."""

from celery import Celery

from dref_django.schedules import records
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


def outcomes():
    return [run.outcome for run in records.statuses()[0].state.runs]


def until(test):
    wait_until(test, "the scheduler", PATIENCE)


def has_adopted():
    return bool(records.statuses()[0].state.timetable)


def celery_task(**options):
    app = Celery("shop", set_as_current=False, broker="memory://", **options)

    @app.task(name="mail", shared=False)
    def mail(*_): ...

    return mail
