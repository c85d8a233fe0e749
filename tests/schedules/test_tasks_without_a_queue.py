"""A task that runs while it is enqueued, as under Django's default task backend, fails its run like a function."""

import pytest
import redis
import rq
from celery import Celery, group
from django.tasks import task
from django.tasks.backends.immediate import ImmediateBackend
from rq.decorators import job as rq_job

from dref_django import schedule
from dref_django.monitoring import health
from dref_django.schedules import records, tasks
from dref_django.schedules.signals import schedule_finished
from tests.schedules.queues import outcomes, until
from tests.schedules.running import schedulers
from tests.schedules.trouble import YEAR
from tests.support.own_logs import empty_store  # noqa: F401

pytestmark = pytest.mark.usefixtures("empty_store")

calls = []


def failing():
    calls.append(None)
    raise ConnectionRefusedError("the bank is down:\ntry later")  # a queue that raises this is tried again


async def afailing():
    failing()


def working():
    calls.append(None)


def eager(function):
    app = Celery("shop", set_as_current=False, broker="memory://")
    app.conf.task_always_eager = True
    return app.task(name="billing", shared=False)(function)


@pytest.fixture(params=["django", "celery", "celery group", "rq"])
def as_task(request):
    if request.param != "rq":
        yield {"django": task, "celery": eager, "celery group": lambda body: group(eager(body).s())}[request.param]
        return
    with redis.from_url(request.getfixturevalue("redis_server").url) as client:
        yield rq_job(rq.Queue("without-a-worker", is_async=False, connection=client), client, failure_ttl=60)


def run_once(job):
    """Returns the stored run, and the error that a cron monitor gets."""
    calls.clear()
    errors = []

    def note(error, **_):
        errors.append(error)

    schedule_finished.connect(note)
    schedule(every=YEAR, retry=True, name="billing")(job)
    with schedulers():
        records.run_now("billing", "ann")
        until(lambda: outcomes() in (["ok"], ["failed"]))
        assert health.check().reasons == ()
    schedule_finished.disconnect(note)
    assert len(calls) == 1
    return records.statuses()[0].last, *errors


def test_task_that_raises_fails_its_run_and_is_not_repeated(as_task, caplog):
    run, error = run_once(as_task(failing))
    assert run.outcome == "failed"
    assert run.error == "TaskFailed: ConnectionRefusedError: the bank is down:\ntry later"
    assert "the bank is down" in str(error)
    (record,) = [each for each in caplog.records if each.name == "dref_django" and each.exc_info]
    assert "in failing" in record.exc_text


def test_async_task_that_raises_fails_its_run():
    run, _ = run_once(task(afailing))
    assert run.outcome == "failed"


def test_task_that_returns_is_ok(as_task):
    run, error = run_once(as_task(working))
    assert (run.outcome, error) == ("ok", None)


class OwnBackend(ImmediateBackend):
    __module__ = "django.contrib.auth.backends"  # an app with tables


def test_subclass_of_the_default_backend_is_no_queue_in_the_database(settings):
    """Its task would run in the transaction of the claim, and again after the rollback."""
    settings.TASKS = {"default": {"BACKEND": f"{__name__}.OwnBackend"}}
    assert tasks.database_of(task(failing)) is None
