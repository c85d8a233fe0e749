"""Tasks are enqueued, on PostgreSQL in the same transaction as the claim."""

from itertools import pairwise

import psycopg
import pytest
from celery import Celery

from dref_django import schedule
from dref_django.backends import Backend
from dref_django.schedules import records
from dref_django.schedules.declared import schedules
from dref_django.schedules.rules import Outcome
from dref_django.schedules.states import state_of
from tests.schedules.running import schedulers
from tests.schedules.tasks import Task
from tests.support.children import Child
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import HasUrl

MIGRATE = """
from django.core.management import call_command
from django.db import connections
call_command("migrate", "django_tasks_database", database=list(connections)[-1], verbosity=0)
from django_tasks_db.models import DBTaskResult
DBTaskResult.objects.all().delete()
say("migrated")
"""
HOST = """
import os, signal
from django_tasks_db.compat import task_enqueued
from dref_django.schedules.scheduler import Scheduler
from tests.schedules.mail import send_reminders

enqueued = []

def note(**_):
    enqueued.append(1)
    if {fatal} and len(enqueued) == 2:
        os.kill(os.getpid(), signal.SIGKILL)       # the row is written, its transaction is not committed

task_enqueued.connect(note)
schedule(every=1, missed="all", name="mail")(send_reminders)
say("ready")
Scheduler("default").run()
"""


@pytest.mark.trial
def test_task_in_the_database_is_enqueued_exactly_once(request: pytest.FixtureRequest, postgres_server: HasUrl) -> None:
    environment = {"DJANGO_SETTINGS_MODULE": "tests.schedules.settings"}
    with installed(make("postgres", request)) as backend:
        alias = backend.params.options["DATABASE_ALIAS"]
        schedule(every=1, missed="all", name="mail")(lambda: None)
        state = state_of(schedules()[0])
        with Child(MIGRATE, backend, environment) as child:
            child.hears("migrated")
        with Child(HOST.format(fatal=True), backend, environment) as fatal:
            assert fatal.ends(PATIENCE) == -9
            before = state.get().runs
            assert len(before) == rows(postgres_server.url, alias) == 1
        with Child(HOST.format(fatal=False), backend, environment):
            wait_until(lambda: rows(postgres_server.url, alias) >= 8, "more runs", PATIENCE)
        runs = state.get().runs
        assert all(run.outcome is Outcome.OK for run in runs)
        assert all((later.planned - run.planned).total_seconds() == 1 for run, later in pairwise(runs))

        def has_a_row_for_each_second() -> bool:
            """The server may still carry out the last commit of the killed host."""
            seconds = (state.get().runs[-1].planned - before[0].planned).total_seconds()
            return rows(postgres_server.url, alias) == seconds + 1

        wait_until(has_a_row_for_each_second, "as many tasks as runs", PATIENCE)


FOLLOWING = """
from django_tasks_db.models import DBTaskResult
from dref_django.schedules.signals import schedule_finished
from tests.schedules.mail import send_reminders

schedule_finished.connect(lambda **_: say("enqueued"), weak=False)
schedule(every=1, overlap="skip", name="mail")(send_reminders)
start_schedules()
for _ in orders():
    DBTaskResult.objects.update(status="SUCCESSFUL")
"""


@pytest.mark.trial
def test_task_in_the_database_that_has_not_ended_is_not_joined_by_the_next(
    request: pytest.FixtureRequest, postgres_server: HasUrl
) -> None:
    environment = {"DJANGO_SETTINGS_MODULE": "tests.schedules.settings"}
    with installed(make("postgres", request)) as backend:
        alias = backend.params.options["DATABASE_ALIAS"]
        schedule(every=1, name="mail")(print)
        state = state_of(schedules()[0])
        with Child(MIGRATE, backend, environment) as child:
            child.hears("migrated")
        with Child(FOLLOWING, backend, environment) as host:
            host.hears("enqueued")
            wait_until(lambda: state.get().runs[-1].outcome is Outcome.OVERLAPPED, "a skip", PATIENCE)
            assert rows(postgres_server.url, alias) == 1
            host.tell("end the task")
            host.hears("enqueued")
            assert rows(postgres_server.url, alias) == 2


def rows(url: str, database: str) -> int:
    with psycopg.connect(url, dbname=database) as connection:
        ((count,),) = connection.execute("SELECT count(*) FROM django_tasks_database_dbtaskresult").fetchall()
        return int(count)


def test_task_of_a_queue_is_enqueued(any_backend: Backend) -> None:
    task = Task()
    schedule(every=1, name="celery")(task)
    with schedulers():
        wait_until(lambda: task.enqueued > 0, "the first task", PATIENCE)
    assert records.statuses()[0].state.runs[0].outcome is Outcome.OK


def test_task_of_a_celery_app_is_named_after_its_function() -> None:
    def send() -> None: ...

    schedule(every=1)(Celery("shop", set_as_current=False).task(send))
    (declared,) = schedules()
    assert declared.name == f"{__name__}.{send.__qualname__}"


def test_schedule_with_a_name_does_not_make_celery_load_its_tasks() -> None:
    def send() -> None: ...

    app = Celery("shop", set_as_current=False, autofinalize=False)  # it raises if a task is loaded too early
    schedule(every=1, name="mail")(app.task(send, shared=False))
    assert not app.finalized
