"""What a page requests by itself changes neither its visitor's session nor their messages."""

import re

import pytest
from asgiref.sync import sync_to_async
from channels.generic.websocket import AsyncWebsocketConsumer
from channels.testing import HttpCommunicator, WebsocketCommunicator
from django.contrib import auth, messages
from django.contrib.sessions.models import Session
from django.core.handlers.asgi import ASGIHandler
from django.http import HttpResponse, HttpResponseRedirect
from django.template import engines
from django.test import Client
from django.urls import path

from dref_django.asgi import get_asgi_application
from dref_django.live.sse import events
from tests.live.access.test_as_rendered import Visitor, pytestmark, rotate_key  # noqa: F401
from tests.live.client import ORIGIN, TIMEOUT

ACTIONS = {
    "nothing": lambda request: None,
    "user": lambda request: request.user.pk,
    "write": lambda request: request.session.update({"last_activity": 1}),
    "cycle": lambda request: request.session.cycle_key(),
    "logout": auth.logout,
    "add-message": lambda request: messages.warning(request, "closed"),
    "read-messages": lambda request: list(messages.get_messages(request)),
}


def act(request, action):
    ACTIONS[action](request)
    return HttpResponseRedirect("/elsewhere/")


def busy_middleware(get_response):
    def middleware(request):
        for action in ("user", "write", "add-message"):
            ACTIONS[action](request)
        return get_response(request)

    return middleware


urlpatterns = [path("who/", lambda request: HttpResponse(str(request.user))), path("events/", events)]
urlpatterns += [path("<action>/", act)]


@pytest.fixture
async def ann(settings):
    """She has a message waiting. Since her sign-in the secret key was rotated."""
    settings.ROOT_URLCONF = __name__
    settings.SESSION_SAVE_EVERY_REQUEST = True
    settings.MESSAGE_STORAGE = "django.contrib.messages.storage.session.SessionStorage"
    visitor = await Visitor.named("ann")
    await visitor.browser.get("/add-message/")
    rotate_key(settings)
    return visitor


async def stored():
    return [row async for row in Session.objects.values_list()]


async def cookies_of_refresh(server, visitor, address):
    if server == "wsgi":
        browser = Client()
        browser.cookies.load(visitor.cookie)
        return list((await sync_to_async(browser.get)(address, headers={"DRef-Refresh": "a"})).cookies)
    headers = [(b"host", b"testserver"), (b"cookie", visitor.cookie.encode()), (b"dref-refresh", b"a")]
    request = HttpCommunicator(
        get_asgi_application() if server == "ours" else ASGIHandler(), "GET", address, b"", headers
    )
    answer = await request.get_response(TIMEOUT)
    await request.wait(TIMEOUT)
    return [value for name, value in answer["headers"] if name == b"Set-Cookie"]


@pytest.mark.parametrize("server", ["ours", "asgi", "wsgi"])
async def test_refresh_stores_nothing_whatever_its_view_does(ann, server, settings):
    before = await stored()
    for action in ACTIONS:
        assert await cookies_of_refresh(server, ann, f"/{action}/") == [], action
        assert await stored() == before, action
    settings.MESSAGE_STORAGE = "django.contrib.messages.storage.cookie.CookieStorage"
    assert await cookies_of_refresh(server, ann, "/add-message/") == []
    assert (await ann.browser.get("/who/")).text == "ann"
    assert await stored() != before


@pytest.mark.parametrize("more", [[], [f"{__name__}.busy_middleware"]], ids=["plain", "with a middleware"])
async def test_websocket_and_event_stream_store_nothing(ann, settings, limits, more):
    limits(EVENTS_URL="/events/")
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, *more]
    before = await stored()
    assert await ann.may_watch({}, "test.views") == ["test.views"]
    stream = await ann.request("/events/", "name=test.views")
    _retry, hello = [(await stream.receive_output(TIMEOUT))["body"] for _ in range(2)]
    await stream.send_input({"type": "http.disconnect"})
    await stream.wait(TIMEOUT)
    assert b"hello" in hello
    assert b"Set-Cookie" not in ann.headers
    assert await stored() == before


class Chat(AsyncWebsocketConsumer):
    async def connect(self):
        await self.accept()
        await self.send(f"{self.scope['user']} {self.scope['session']['_auth_user_id']}")


async def test_own_route_has_the_user_after_a_key_rotation(ann):
    before = await stored()
    headers = [(b"host", b"testserver"), (b"origin", ORIGIN.encode()), (b"cookie", ann.cookie.encode())]
    chat = WebsocketCommunicator(get_asgi_application([path("chat/", Chat.as_asgi())]), "/chat/", headers)
    await chat.connect(TIMEOUT)
    assert await chat.receive_from(TIMEOUT) == f"ann {ann.user.pk}"
    await chat.disconnect(timeout=TIMEOUT)
    assert await stored() == before


async def test_form_that_a_refresh_brings_can_be_posted_with_the_csrf_secret_in_the_session(settings):
    def rows(request):
        source = '{% load dref %}{% dref_block "test.rows" %}{% if any %}{% csrf_token %}{% endif %}{% enddref_block %}'
        return HttpResponse(engines["django"].from_string(source).render({"any": "any" in request.GET}, request))

    settings.CSRF_USE_SESSIONS = True
    settings.ROOT_URLCONF = (path("", rows),)
    guest = Client(enforce_csrf_checks=True)
    await sync_to_async(guest.get)("/")
    refresh = await sync_to_async(guest.get)("/?any", headers={"DRef-Refresh": "a"})
    (token,) = re.findall('value="(.+?)"', refresh.text)
    assert (await sync_to_async(guest.post)("/", {"csrfmiddlewaretoken": token})).status_code == 200
