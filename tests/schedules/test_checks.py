"""Warnings about schedules that start, but not as they were meant to."""

import inspect
from functools import partial, wraps
from types import SimpleNamespace

import pytest
from celery import Celery
from celery.schedules import crontab
from django.utils import timezone
from rq.decorators import job as rq_job

from dref_django import schedule
from dref_django.schedules.checks import check_schedules
from tests.schedules.mail import task as django_task


def bill(customer): ...


def remind(context): ...


def with_customer(function):
    return wraps(function)(lambda: function("ann"))


def ids():
    found = check_schedules()
    assert all(message.is_serious() == message.id.startswith("dref.E") for message in found)
    return [message.id for message in found]


@pytest.mark.parametrize(
    ("options", "found"),
    [
        ({"every": 86400, "timezone": "Europe/Berlin"}, ["dref.W093"]),
        ({"expression": "@every 1d", "timezone": "Europe/Berlin"}, ["dref.W093"]),
        ({"expression": crontab(nowfun=timezone.now)}, ["dref.W093"]),
        ({"every": 5, "using": "fats"}, ["dref.E095"]),
        ({"expression": "30 2 * * * 0"}, ["dref.W096"]),
        ({"expression": "*/90 * * * *"}, ["dref.W096"]),
        ({"expression": "30 2 * * * sun"}, []),
        ({"expression": "0 30 2 * * 0"}, []),
        ({"every": 5, "overlap": "wait"}, []),
        ({"expression": "*/60 */24 * * *"}, []),
    ],
)
def test_options(options, found):
    schedule(**options)(print)
    assert ids() == found


@pytest.mark.parametrize(
    ("job", "fails"),
    [
        ("shop.tasks.bill", True),
        (None, True),
        (bill, True),
        (partial(bill, "ann"), False),
        (with_customer(bill), False),
        (dict, False),
        (django_task(bill), True),
        (rq_job("default", connection=None)(lambda customer: None), True),
        (django_task(takes_context=True)(remind), False),
        (SimpleNamespace(defer=print, func=remind, pass_context=True), False),  # as in Procrastinate
    ],
)
def test_function_that_cannot_be_called(job, fails):
    schedule(every=5, name="job")(job)
    assert ids() == ["dref.E094"] * fails


def test_job_whose_arguments_may_be_added_is_only_a_warning():
    decorated = with_customer(bill)
    decorated.__signature__ = inspect.signature(bill)
    with Celery(set_as_current=False) as app:
        untyped = app.task(bill, typing=False, shared=False)
        actor = SimpleNamespace(send=print, fn=bill, actor_name="bill")  # as in Dramatiq
        for number, job in enumerate((decorated, untyped, untyped.s(), actor)):
            schedule(every=5, name=f"job{number}")(job)
        assert ids() == ["dref.W094"] * 4


def test_alias_is_not_checked_in_a_build_without_backends(settings):
    settings.DREF_BACKEND = None
    schedule(every=5, using="fast")(print)
    assert ids() == []


def test_task_that_lacks_arguments():
    with Celery(set_as_current=False) as app:
        task = app.task(bill, shared=False)
        bound = app.task(bill, bind=True, name="bound", shared=False)
        jobs = {
            "bare": task,
            "empty": task.s(),
            "given": task.s("ann"),
            "bound": bound,
            "chain": task.s("ann") | task.s(),
            "remote": app.signature("elsewhere.bill"),
        }
        for name, job in jobs.items():
            schedule(every=5, name=name)(job)
        assert [message.msg for message in check_schedules()] == [
            f"<schedule {name!r}> fails on every run: missing a required argument: 'customer'."
            for name in ("bare", "empty")
        ]
