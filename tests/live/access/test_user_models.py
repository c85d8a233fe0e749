"""A user model needs no more than `AbstractBaseUser` has, which lacks `is_staff` and permissions."""

import json
from uuid import UUID

import pytest
from django.contrib.auth.base_user import AbstractBaseUser
from django.contrib.auth.models import AnonymousUser, User
from django.test.utils import isolate_apps

from dref_django import Flag, Presence
from dref_django.live.policy import AsRendered, Policy, Rendered
from dref_django.monitoring.health import HealthView
from tests.support.probes import patient_probes  # noqa: F401


@pytest.fixture(
    params=[{}, {"is_staff": True}, {"has_perm": lambda user, permission: permission == "shop.order"}],
    ids=["plain", "only is_staff", "only has_perm"],
)
def member(request):
    with isolate_apps("tests.app"):
        meta = type("Meta", (), {"app_label": "app"})
        yield type("Member", (AbstractBaseUser,), {"__module__": __name__, "Meta": meta, **request.param})(pk=1)


@pytest.mark.parametrize("policy", [Policy(), AsRendered()])
def test_default_policies_deny(member, policy):
    assert policy.allows(member, "visits", "watch") is False
    assert policy.allows(member, "visits", "set") is False
    assert policy.allows_prefix(member, "shop.", "watch") is False


@pytest.mark.parametrize("name", ["visits", Rendered("visits")], ids=["by name", "by token"])
def test_even_a_superuser_may_not_write_by_default(name):
    assert AsRendered().allows(User(is_staff=True, is_superuser=True), name, "set") is False


def test_health_view_answers_without_details(member, rf):
    request = rf.get("/health/")
    request.user = member
    assert json.loads(HealthView.as_view()(request).content)["backends"] == {"default": "READY"}


@pytest.mark.django_db
def test_flag_for_staff_and_groups_is_answered(member, rf):
    request = rf.get("/")
    request.user = member
    flag = Flag("test.beta")
    flag.roll_out(staff=True, groups=["testers"])
    assert flag.on(request) is hasattr(member, "is_staff")


@pytest.mark.parametrize(("username", "shown"), [("ann", "ann"), ("ann1990", "ann1990"), (42, "42")])
def test_username_of_any_type_is_listed_in_a_room(username, shown):
    room = Presence("room")
    room.join(*Policy().member(User(pk=1, username=username), "room"))
    assert room.list() == {"1": {"name": shown}}
    room.leave("1")


@pytest.mark.parametrize(
    "login", ["ann@example.com", "+4915112345678", "(555) 123-4567", "tel_5551234567", 5551234567, UUID(int=7)]
)
def test_login_that_may_be_an_address_or_a_number_is_not_listed(login):
    for first_name, shown in (("Ann", "Ann"), ("", ""), (str(login), ""), ("ann@example.org", "")):
        assert Policy().member(User(pk=1, username=login, first_name=first_name), "room") == ("1", {"name": shown})


def test_login_in_another_field_is_not_listed_even_as_a_key():
    user = User(pk="AB-12", first_name="Ann")
    user.USERNAME_FIELD = "pk"
    key, data = Policy().member(user, "room")
    assert data == {"name": "Ann"}
    assert "AB-12" not in key
    assert key == Policy().member(user, "other room")[0] != ""


def test_guests_do_not_share_a_name_in_a_room():
    assert Policy().member(AnonymousUser(), "room") == ("", {})
