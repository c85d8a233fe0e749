"""Websockets and refreshes behind django-otp and django-session-timeout."""

import time

import pytest
from django.http import HttpResponseRedirect
from django_otp import DEVICE_ID_SESSION_KEY
from django_otp.plugins.otp_static.models import StaticDevice
from django_session_timeout.middleware import SESSION_TIMEOUT_KEY

from tests import settings as plain_settings
from tests.live.access.background_requests import data_of, refresh
from tests.live.access.handshakes import Recording, on_both_servers, socket, watch
from tests.live.access.rendered_site import SiteVisitor, _site, pytestmark  # noqa: F401
from tests.live.conftest import _isolated  # noqa: F401


def second_factor_required(get_response):
    def middleware(request):
        if not request.user.is_verified():
            return HttpResponseRedirect("/verify/")
        return get_response(request)

    return middleware


async def store(visitor, name, value):
    session = await visitor.browser.asession()
    await session.aset(name, value)
    await session.asave()
    visitor.browser.cookies["sessionid"] = session.session_key


async def test_second_factor(settings):
    settings.MIDDLEWARE = plain_settings.MIDDLEWARE
    settings.DREF_POLICY = Recording()
    settings.DREF_LIVE = {"RECHECK": 0.05}
    ann = await SiteVisitor.named("ann")
    await ann.open()
    gate = ["django_otp.middleware.OTPMiddleware", f"{__name__}.second_factor_required"]
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, *gate]
    assert (await refresh(ann, "/page/")).status_code == 302
    assert await ann.may_watch({}, "test.views") == []

    device = await StaticDevice.objects.acreate(user=ann.user)
    await store(ann, DEVICE_ID_SESSION_KEY, device.persistent_id)
    assert (await refresh(ann, "/page/")).status_code == 200
    assert not (await ann.open())["test.views"].startswith("s:")  # the policy needs the middleware's user
    async with socket(ann) as client:
        await watch(client, "test.views")
        assert [user.is_verified() for user in await settings.DREF_POLICY.next_users()] == [True] * 3


@on_both_servers
@pytest.mark.parametrize("engine", ["db", "signed_cookies"])
async def test_idle_timeout(settings, engine, server):
    settings.MIDDLEWARE = [*plain_settings.MIDDLEWARE, "django_session_timeout.middleware.SessionTimeoutMiddleware"]
    settings.SESSION_ENGINE = f"django.contrib.sessions.backends.{engine}"
    settings.SESSION_EXPIRE_AFTER_LAST_ACTIVITY = True
    settings.SESSION_EXPIRE_SECONDS = 3600
    settings.DREF_POLICY = Recording()
    ann = await SiteVisitor.named("ann")
    rights = await ann.open()
    last_click = time.time() - 600
    await store(ann, SESSION_TIMEOUT_KEY, last_click)
    assert (await refresh(ann, "/page/")).status_code == 200
    async with socket(ann, **server) as client:
        await watch(client, "test.views")
    assert (await data_of(ann))[SESSION_TIMEOUT_KEY] == last_click

    settings.SESSION_EXPIRE_SECONDS = 300
    assert await ann.may_watch({}, "test.views") == []
    assert (await refresh(ann, "/page/")).status_code == 302
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"
    assert await ann.may_watch(rights) == []
