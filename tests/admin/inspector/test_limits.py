"""The admin's page of limits."""

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User

from dref_django import Limit
from tests.admin.conftest import ROOT
from tests.limits.conftest import clock, own_limits, passes  # noqa: F401

LIST = f"{ROOT}limits/"
ONE = f"{LIST}?name=login"
NETWORK = "2001:db8::/64"

pytestmark = pytest.mark.usefixtures("clock")


@pytest.fixture
def logins():
    limit = Limit("login", "2 per minute", "100/day", unavailable="allow")
    passes(limit, 3, NETWORK)
    return limit


@pytest.mark.usefixtures("logins")
def test_lists_the_declared_limits(superuser):
    page = superuser.get(LIST).text
    for part in (ONE, "2/m, 100/d", "allows"):
        assert part in page
    assert "2/m" not in superuser.get(LIST, {"q": "shop"}).text
    assert "2/m" in superuser.get(LIST, {"q": "GIN"}).text
    assert superuser.get(LIST, {"name": "none"}).status_code == 404


def test_looks_up_an_address_and_resets_it(superuser, logins):
    found = superuser.post(ONE, {"key": " 2001:db8::7 "})
    assert [usage[:3] for usage in found.context["found"][0]["usages"]] == [("2/m", 2, 0), ("100/d", 2, 98)]
    assert f'name="key" value="{NETWORK}"' in found.text
    assert not logins.take(NETWORK)
    answer = superuser.post(ONE, {"key": NETWORK, "reset": "1"}, follow=True)
    assert (answer.redirect_chain, f"The key “{NETWORK}” was reset" in answer.text) == ([(ONE, 302)], True)
    assert "nothing was done" in superuser.post(ONE, {"key": NETWORK, "reset": "1"}, follow=True).text
    assert [str(entry.object_repr) for entry in LogEntry.objects.all()] == ["limit login"]
    assert logins.take(NETWORK)


def test_username_finds_the_users_counts_and_those_of_the_name(superuser, logins):
    ann = User.objects.create(username="ann")
    passes(logins, 2, ann)
    page = superuser.post(ONE, {"key": "ann"})
    assert [(each["key"], each["usages"][0].used) for each in page.context["found"]] == [(str(ann.pk), 2)]
    assert f'type="hidden" name="key" value="{ann.pk}"' in page.text
    passes(logins, 1, "ann")
    assert [each["usages"][0].used for each in superuser.post(ONE, {"key": "ann"}).context["found"]] == [1, 2]


@pytest.mark.parametrize(
    ("user", "looks", "resets"), [("changer", 200, 302), ("viewer", 200, 403), ("breaker", 403, 403)]
)
def test_rights(client_of, logins, user, looks, resets):
    client = client_of(user)
    assert client.post(ONE, {"key": NETWORK}).status_code == looks
    assert client.post(ONE, {"key": NETWORK, "reset": "1"}).status_code == resets
    assert bool(logins.take(NETWORK)) == (resets == 302)
