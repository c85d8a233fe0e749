"""django-multitenant: a policy may rely on the current tenant. It patches Django, so it gets its own process."""

import json

import pytest

from tests.support.processes import run_python

PROGRAM = """
import logging
import django
from django.conf import settings

settings.configure(
    SECRET_KEY="only-for-tests", ALLOWED_HOSTS=["*"], ROOT_URLCONF="tests.live.polling.client", DREF_BACKEND="memory",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions", "dref_django"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django_multitenant.middlewares.MultitenantMiddleware",
    ],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": %r}},
    TENANT_USE_ASGIREF=%r,
)
django.setup()
logging.disable(logging.WARNING)  # denials are expected
from tests.ecosystem.multitenant_site import main
main(%r, has_token=%r)
"""


@pytest.mark.parametrize(
    ("uses_asgiref", "policies"), [(False, ["ByManager", "WithoutQuery"]), (True, ["ByManager", "InCoroutine"])]
)
def test_tenant_gets_only_its_own_values_by_socket_and_by_poll(tmp_path, uses_asgiref, policies):
    output = run_python(PROGRAM % (str(tmp_path / "db"), uses_asgiref, policies, False))
    expected = [
        {"written": [1], "watched": ["of ann"], "polled": ["of ann"]},
        {"written": [2], "watched": ["of bob"], "polled": ["of bob"]},
    ]
    assert json.loads(output.splitlines()[-1]) == dict.fromkeys(policies, expected)


def test_policy_sees_the_tenant_that_channels_middleware_has_set(tmp_path):
    policies = ["ByManager", "WithoutQuery", "InCoroutine"]
    output = run_python(PROGRAM % (str(tmp_path / "db"), True, policies, True))
    expected = [{"written": [1], "watched": ["of ann"]}, {"written": [2], "watched": ["of bob"]}]
    assert json.loads(output.splitlines()[-1]) == dict.fromkeys(policies, expected)
