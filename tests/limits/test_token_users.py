"""`by="user"` counts a user in `request.auth`. tests/ecosystem/test_ninja.py tries that with django-ninja."""

import uuid
from unittest import mock

import pytest
from django.contrib.auth.models import AnonymousUser, Group, User
from django.db import models
from django.http import HttpResponse
from django.test.utils import isolate_apps

from dref_django import limit


@pytest.fixture
def passes(clock, rf):
    """Whether a request passes a limit of one. All come from the same address."""
    view = limit("1/m", by="user", name="reports")(lambda request: HttpResponse())

    def passes(auth, user=None):
        request = rf.get("/")
        request.user = user or AnonymousUser()
        request.auth = auth
        return view(request).status_code == 200

    return passes


def test_each_user_has_one_count_for_token_and_session(passes):
    assert passes(User(pk=1))
    assert passes(User(pk=2))
    assert not passes(User(pk=1))
    assert not passes(User(pk=3), user=User(pk=2))


@pytest.mark.parametrize("auth", ["key", Group(pk=1), User(), mock.Mock()], ids=["key", "row", "no pk", "mock"])
def test_anything_else_is_counted_by_address(passes, auth):
    assert passes(auth)
    assert not passes(None)
    assert passes(User(pk=1))


def test_generated_key_counts_only_if_it_was_saved(passes):
    with isolate_apps("tests.app"):

        class Member(models.Model):  # noqa: DJ008
            id = models.UUIDField(primary_key=True, default=uuid.uuid4)

            class Meta:
                app_label = "app"

    # Not `override_settings`, which would look for the model among the installed ones.
    with mock.patch("dref_django.limits.views.settings", mock.Mock(AUTH_USER_MODEL="app.Member")):
        assert passes(Member())
        assert not passes(Member())
        assert passes(Member.from_db("default", ["id"], [uuid.uuid4()]))
