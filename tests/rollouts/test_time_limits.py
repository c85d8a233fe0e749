"""A task's time limit that strikes in a flag's check reaches the task, and does not switch the flag off."""

import pytest
from django.contrib.auth.models import User

from dref_django import Flag
from dref_django.testing import isolate
from tests.support.strikes import TimeLimit, at_each_point


@pytest.fixture
def beta():
    with isolate():
        yield Flag("beta")


def struck_attributes(request):
    raise TimeLimit


@pytest.mark.django_db
def test_limit_is_not_a_missing_fact(beta):
    def trial(strike):
        with strike:
            assert beta.on(User(pk=user.pk))

    user = User.objects.create(username="tester")
    user.groups.create(name="testers")
    beta.roll_out(groups=["testers"])
    at_each_point(trial)


def test_limit_in_the_function_of_attributes_is_raised(beta, settings):
    settings.DREF_VISITOR_ATTRIBUTES = f"{__name__}.struck_attributes"
    beta.roll_out(where={"plan": ["pro"]})
    with pytest.raises(TimeLimit):
        beta.on(User(pk=1))
