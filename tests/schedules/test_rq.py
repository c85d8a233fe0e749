"""RQ's tasks, which are plain functions with an `enqueue` attribute."""

from rq.decorators import job

from dref_django import schedule
from dref_django.schedules.checks import check_schedules


def test_task_that_lacks_arguments_gets_a_warning():
    schedule(every=5, name="bill")(job("default", connection=None)(lambda customer: None))
    assert [message.id for message in check_schedules()] == ["dref.W094"]
