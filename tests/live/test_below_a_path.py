"""A site below /shop, by the setting or the server's root path, behind a proxy that keeps the prefix or removes it."""

import html
import json

import pytest
from asgiref.testing import ApplicationCommunicator
from django.http import HttpResponse
from django.template import engines
from django.urls import include, path, set_script_prefix

from dref_django import Flag
from dref_django.asgi import get_asgi_application
from dref_django.live.sse import events
from tests.live.asgi_sockets import Chat
from tests.live.client import ORIGIN, TIMEOUT

pytestmark = pytest.mark.asyncio

PAGE = '{% load dref %}{% dref_script %}{% dref "test.a" %}{% dref_block "test.b" %}{% enddref_block %}'
urlpatterns = [
    path("page/", lambda request: HttpResponse(engines["django"].from_string(PAGE).render({}, request))),
    path("events/", events),
    path("", include("dref_django.live.ofrep")),
]


@pytest.fixture(params=["setting, kept", "setting, removed", "root path, kept", "root path, removed"])
def connect(request, settings, limits):
    """Sends what a browser asks of an address to the application."""
    settings.ROOT_URLCONF = __name__
    limits(EVENTS_URL="/events/")
    if request.param.startswith("setting"):
        settings.FORCE_SCRIPT_NAME = "/shop"

    def connect(address, routes=(), **scope):
        scope["path"] = address if request.param.endswith("kept") else address.removeprefix("/shop")
        scope["root_path"] = "" if settings.FORCE_SCRIPT_NAME else "/shop"
        scope["headers"] = [(b"host", b"testserver"), (b"origin", ORIGIN.encode())]
        return ApplicationCommunicator(get_asgi_application(routes), scope)

    yield connect
    set_script_prefix("/")


async def first_body(server, body=b""):
    await server.send_input({"type": "http.request", "body": body})
    assert (await server.receive_output(TIMEOUT))["status"] == 200
    first = await server.receive_output(TIMEOUT)
    await server.send_input({"type": "http.disconnect"})
    await server.wait(TIMEOUT)
    return first["body"].decode()


async def is_accepted(server):
    await server.send_input({"type": "websocket.connect"})
    answer = await server.receive_output(TIMEOUT)
    await server.send_input({"type": "websocket.disconnect", "code": 1000})
    await server.wait(TIMEOUT)
    return answer["type"] == "websocket.accept"


async def test_page_names_addresses_inside_the_site_and_they_work(connect, settings):
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"
    page = html.unescape(await first_body(connect("/shop/page/", type="http", method="GET", query_string=b"a=1")))
    for address in ['data-dref-url="/shop/dref/ws/"', 'data-dref-events-url="/shop/events/"']:
        assert address in page
    for address in ['data-view="/shop/page/?a=1"', '"url":"/shop/page/?a=1"']:
        assert address in page
    assert await is_accepted(connect("/shop/dref/ws/", type="websocket"))
    assert (await first_body(connect("/shop/events/", type="http", method="GET"))).startswith("retry")


async def test_own_route_is_found(connect):
    assert await is_accepted(connect("/shop/chat/", [path("chat/", Chat.as_asgi())], type="websocket"))


@pytest.mark.parametrize("connect", ["setting, kept"], indirect=True)
async def test_own_route_may_spell_the_prefix_out(connect):
    assert await is_accepted(connect("/shop/chat/", [path("shop/chat/", Chat.as_asgi())], type="websocket"))


async def test_ofrep_names_its_stream_inside_the_site(connect):
    _declared = Flag("test.beta")
    answer = await first_body(connect("/shop/ofrep/v1/evaluate/flags", type="http", method="POST"), b"{}")
    assert json.loads(answer)["eventStreams"][0]["endpoint"] == {"requestUri": "/shop/ofrep/v1/evaluate/flags"}
