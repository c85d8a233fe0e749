"""A guest's watch tokens end with the session, and visitors who are still allowed keep their values."""

import asyncio
import contextvars
import json
import threading
from urllib.parse import urlencode

import pytest
from django.contrib.sessions.models import Session

from dref_django import DRef
from dref_django.live.policy import Rendered
from tests.live.access import handshakes
from tests.live.access.handshakes import socket, watch, with_any_claim
from tests.live.access.rendered_site import VIEWS, SiteVisitor, _site, pytestmark, shown  # noqa: F401
from tests.live.client import TIMEOUT

install = handshakes.install
policy = handshakes.policy
tenant = contextvars.ContextVar("tenant", default="public")
passed = threading.Event()


@pytest.fixture
async def guest():
    return await SiteVisitor.named("guest")


@with_any_claim
@pytest.mark.usefixtures("install")
async def test_token_ends_with_the_session_and_cannot_be_presented_again(guest, limits, claim, caplog):
    limits(RECHECK=0.05)
    rights = await guest.open()
    async with socket(guest, **claim) as client:
        await watch(client, "test.views", rights)
        await Session.objects.all().adelete()
        await client.expect("error", code="forbidden", names=["test.views"])
        await client.say("watch", names=["test.views"], rights=rights)
        await client.expect("error", code="forbidden", names=["test.views"])
    assert "denies" not in caplog.text, "a guest who signs in is no reason for a warning"


async def test_token_outlasts_rechecks_while_the_session_lasts(guest, policy):
    record = policy.allows
    policy.allows = lambda user, name, action: isinstance(name, Rendered) and record(user, name, action)
    async with socket(guest) as client:
        await watch(client, "test.views", await guest.open())
        assert len(await policy.next_users()) == 3


async def test_token_outlasts_a_change_of_a_session_that_is_stored_in_the_cookie(settings):
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"
    guest = await SiteVisitor.named("guest")
    rights = await guest.open()
    session = await guest.browser.asession()
    await session.aset("cart", "full")
    await session.asave()
    guest.browser.cookies["sessionid"] = session.session_key
    assert await guest.may_watch(rights) == ["test.views"]


async def test_logout_ends_a_guests_token_at_once(guest):
    rights = await guest.open()
    async with socket(guest) as client:
        await watch(client, "test.views", rights)
        await guest.browser.alogout()
        await client.expect("error", code="forbidden", names=["test.views"])


async def test_token_that_cannot_be_renewed_outlasts_a_sign_in(guest, limits):
    limits(RECHECK=0.05)
    renewable = await guest.open('{% dref "test.other" %}')
    shown["source"] = VIEWS
    posted = (await guest.browser.post("/page/")).text.partition('data-right="')[2].partition('"')[0]
    async with socket(guest) as client:
        await watch(client, "test.other", renewable)
        await watch(client, "test.views", {"test.views": posted})
        await guest.sign_in("ann")
        await client.expect("error", code="forbidden", names=["test.other"])
        await DRef("test.views").aset(7)
        await client.until("test.views", 7)


def key_of_tenant(key, prefix, version):
    return f"{tenant.get()}:{key}"


def tenants(get_response):
    def middleware(request):
        before = tenant.set("acme")
        try:
            response = get_response(request)
            request.session.keys()  # as a check of access would
            return response
        finally:
            tenant.reset(before)
            passed.set()

    return middleware


@pytest.fixture
def sessions_by_tenant(settings):
    settings.MIDDLEWARE = [f"{__name__}.tenants", *settings.MIDDLEWARE]
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.cache"
    locmem = "django.core.cache.backends.locmem.LocMemCache"
    settings.CACHES = {"default": {"BACKEND": locmem, "KEY_FUNCTION": key_of_tenant}}


@pytest.mark.usefixtures("sessions_by_tenant")
async def test_token_of_a_user_works_with_a_session_that_only_the_middleware_finds():
    before = tenant.set("acme")
    ann = await SiteVisitor.named("ann")
    tenant.reset(before)
    assert await ann.may_watch(await ann.open()) == ["test.views"]


@pytest.mark.usefixtures("sessions_by_tenant")
async def test_session_that_only_the_middleware_finds_ends_only_when_it_is_gone(settings):
    settings.DREF_LIVE = {"RECHECK": 0.05}
    before = tenant.set("acme")
    guest = await SiteVisitor.named("guest")
    session = await guest.browser.asession()
    tenant.reset(before)
    rights = await guest.open()

    async def read_until(text):
        async with asyncio.timeout(TIMEOUT):
            while text not in (event := (await stream.receive_output(TIMEOUT)).get("body", b"").decode()):
                assert "forbidden" not in event

    stream = await guest.request("/events/", urlencode({"name": "test.views", "rights": json.dumps(rights)}))
    await read_until("snapshot")
    for number in range(3):
        passed.clear()
        assert await asyncio.to_thread(passed.wait, TIMEOUT), "a recheck asks the middleware"
        await DRef("test.views").aset(number)
        await read_until("test.views")
    tenant.set("acme")
    await session.aflush()
    await read_until("forbidden")
    await stream.send_input({"type": "http.disconnect"})
    await stream.wait(TIMEOUT)
