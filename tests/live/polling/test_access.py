"""Who gets which value by polling, and what a poll may not change."""

import json

import pytest
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.http import HttpResponseForbidden
from django.test import Client
from django.utils.deprecation import MiddlewareMixin
from django.utils.functional import SimpleLazyObject

from dref_django import DRef, Flag
from dref_django.live import policy
from dref_django.live import settings as live_settings
from dref_django.live.polling import passes, view
from tests.live.polling.client import HEADERS, URL, Poller

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("default_policy")]

TAG = '{% dref "balance" %}'


class TokenCookie(MiddlewareMixin):
    def process_request(self, request):
        if name := request.COOKIES.get("token"):
            request.user = SimpleLazyObject(lambda: User.objects.get(username=name))


class Gate(MiddlewareMixin):
    def process_view(self, request, *view):
        return HttpResponseForbidden() if "closed" in request.COOKIES else None


class WithRooms(policy.AsRendered):
    def rooms(self, user):
        return ["online"]


def opened(browser):
    DRef("balance").set(5)
    page = Poller.of_tag(TAG, browser)
    page.poll()
    assert page.values == {"balance": 5}
    return page


def test_urls_let_a_guest_watch_what_was_rendered(client):
    assert not opened(client).errors


def test_site_without_the_urls_keeps_its_policy(settings):
    settings.ROOT_URLCONF = "tests.urls"
    assert type(policy.configured()) is policy.Policy
    assert not policy.is_as_rendered()


def test_staff_poll_by_name_only_under_a_policy_that_was_set(admin_client, admin_user, settings):
    assert Poller("balance", browser=admin_client).poll()[0]["code"] == "forbidden"
    assert policy.configured().allows(admin_user, "balance", "watch")  # as before, on a websocket
    settings.DREF_POLICY = policy.AsRendered
    assert Poller("balance", browser=admin_client).poll()[0]["type"] == "snapshot"


def test_flag_is_decided_for_the_visitor_who_polls(admin_client, client):
    flag = Flag("beta")
    flag.roll_out(staff=True)
    for browser, is_on in [(admin_client, True), (client, False)]:
        page = Poller.of_tag('{% dref_flag "beta" %}new{% enddref_flag %}', browser)
        page.poll()
        assert page.values == {"dref.flag:beta": is_on}
        assert page.poll() == []  # the same result with a pass


def test_poll_follows_override_flag(client, override_flag):
    flag = Flag("beta")
    page = Poller.of_tag('{% dref_flag "beta" %}new{% enddref_flag %}', client)
    page.poll()
    override_flag(flag, on=True)
    page.poll()
    assert page.values == {"dref.flag:beta": True}


def test_pass_saves_all_queries(admin_client, django_assert_num_queries):
    page = opened(admin_client)
    with django_assert_num_queries(0):
        assert page.poll() == []


def test_pass_ends_with_the_session(admin_client, admin_user):
    page = opened(admin_client)
    admin_client.logout()
    assert page.request().json()["renew"]
    admin_client.force_login(admin_user)
    page.poll()
    assert page.errors == {"balance": "forbidden"}


def test_pass_expires(client, monkeypatch):
    page = opened(client)
    monkeypatch.setattr(live_settings, "configured", lambda: live_settings.Limits(recheck=-1))
    assert page.request().json()["renew"]


def test_pass_is_for_one_host_and_tenant(client, monkeypatch):
    page = opened(client)
    assert page.request(HTTP_HOST="other.shop.example").json()["renew"]
    monkeypatch.setattr(passes, "schema_now", lambda alias: "acme")
    assert page.request().json()["renew"]


def test_pass_is_not_valid_in_the_subfolder_of_another_tenant(client):
    page = opened(client)
    assert "renew" not in page.request().json()
    assert "renew" in page.request(SCRIPT_NAME="/acme").json()


@pytest.mark.parametrize("other", ["bob", ""])
def test_pass_of_a_user_without_a_session_is_personal(client, settings, other):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.TokenCookie"]
    User.objects.bulk_create([User(username="ann"), User(username="bob")])
    client.cookies["token"] = "ann"
    assert "Cookie" in client.get("/", {"tag": TAG})["Vary"]
    page = opened(client)
    assert page.request().json()["messages"] == []
    client.cookies["token"] = other
    assert page.request().json()["renew"]


def test_gate_of_the_project_stops_polls(client, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.Gate"]
    page = opened(client)
    client.cookies["closed"] = "1"
    assert page.request().status_code == 403


def test_login_middleware_applies_only_to_a_policy_that_may_rely_on_it(settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.contrib.auth.middleware.LoginRequiredMiddleware"]
    assert Poller("balance").request().status_code == 200
    settings.DREF_POLICY = WithRooms
    assert Poller("balance").request().status_code == 302


def test_poll_is_not_activity_and_is_not_cached(admin_user, settings):
    settings.SESSION_SAVE_EVERY_REQUEST = True
    browser = Client(enforce_csrf_checks=True)
    browser.force_login(admin_user)
    page = Poller.of_tag(TAG, browser)
    before = list(Session.objects.values())
    for response in (page.request(), browser.get(URL, headers={**HEADERS, "DRef-Poll": json.dumps(page.wanted)})):
        assert response.json()["messages"][0]["type"] == "snapshot"
        assert response["Cache-Control"] == "private, no-store"
        assert not response.cookies
    assert list(Session.objects.values()) == before


def test_other_sites_cannot_poll(client):
    assert Poller("balance").request(HTTP_ORIGIN="https://other.example").status_code == 403
    assert "needs the header" in client.post(URL, {}).json()["message"]


@pytest.mark.parametrize("body", [b"", b"[]", b"\xff", b'{"pass": 1}', b'{"names": [""]}', b'{"rights": []}'])
def test_malformed_poll_is_rejected(client, body):
    assert client.post(URL, body, content_type="application/json", headers=HEADERS).status_code == 400


@pytest.mark.parametrize("token", ["x", "a:b:c", "\ud800:é"])
def test_damaged_pass_is_renewed(token):
    assert Poller(**{"pass": token}).request().json()["renew"]


def test_oversized_poll_is_rejected():
    assert Poller("x" * view.MAX_SIZE).request().status_code == 413
    assert Poller(*["x"] * 10_001).request().status_code == 413


@pytest.mark.parametrize("larger", ["MAX_NAMES", "MAX_SUBSCRIPTIONS"])
def test_rejection_of_too_many_names_says_which_setting_applies(limits, larger):
    limits(**{"MAX_NAMES": 2, "MAX_SUBSCRIPTIONS": 2, larger: 3})
    assert f"at most 3 names ({larger})" in Poller(*"abcd").request().json()["message"]


def test_names_beyond_the_limit_are_not_read(admin_client, settings, limits):
    settings.DREF_POLICY = policy.AsRendered
    limits(MAX_SUBSCRIPTIONS=1)
    page = Poller("first", "second", browser=admin_client)
    page.poll()
    assert list(page.values) == ["first"]
    assert page.errors == {"second": "too-many"}


def test_rooms_of_a_policy_are_reported_once(client, settings, caplog):
    settings.DREF_POLICY = WithRooms
    opened(client)
    opened(client)
    assert caplog.text.count("joining needs a websocket") == 1


@pytest.mark.parametrize(
    ("live", "server", "socket"),
    [
        ({}, "gunicorn", "/dref/ws/"),
        ({"URL": ""}, "gunicorn", ""),
        ({}, "WSGIServer/0.2", ""),
        ({"URL": "/ws/"}, "WSGIServer/0.2", "/ws/"),
    ],
)
def test_page_keeps_a_websocket_that_another_process_may_serve(client, settings, live, server, socket):
    settings.DREF_LIVE = live
    script = client.get("/", {"tag": "{% dref_script %}"}, SERVER_SOFTWARE=server).text
    assert f'data-dref-url="{socket}" data-dref-poll-url="{URL}"' in script
