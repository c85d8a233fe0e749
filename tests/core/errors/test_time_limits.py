"""The time limits of the real task queues are recognised by their names."""

from importlib import import_module

import pytest

from dref_django.core.errors.time_limits import call_for_each, is_time_limit
from tests.support.strikes import TimeLimit


@pytest.mark.parametrize(
    ("module", "name", "is_limit"),
    [
        ("celery.exceptions", "SoftTimeLimitExceeded", True),
        ("celery.exceptions", "TimeoutError", False),
        ("huey.exceptions", "TaskTimeout", True),
        ("huey.exceptions", "ResultTimeout", False),
        ("rq.timeouts", "JobTimeoutException", True),
    ],
)
def test_limit_of_each_task_queue_is_recognised(module, name, is_limit):
    kind = getattr(import_module(module), name)
    assert is_time_limit(kind()) is is_limit


@pytest.mark.parametrize(("kind", "expected"), [(TimeLimit, [1, 2, 3]), (LookupError, [1, 2])])
def test_only_a_limit_waits_for_the_other_calls(kind, expected):
    called = []

    def function(number):
        called.append(number)
        if number == 2:
            raise kind

    with pytest.raises(kind):
        call_for_each(function, [1, 2, 3])
    assert called == expected
