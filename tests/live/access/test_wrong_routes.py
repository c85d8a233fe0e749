"""If a project's ASGI routing hides the visitor from our websocket, the log of a denial says so."""

import pytest
from channels.auth import AuthMiddlewareStack
from channels.routing import URLRouter
from channels.sessions import SessionMiddlewareStack
from django.contrib.auth.models import AnonymousUser

from dref_django.live.routing import websocket_urlpatterns
from tests.live.access.rendered_site import SiteVisitor, _site, pytestmark  # noqa: F401
from tests.live.access.watched_names import watched
from tests.live.client import Client

ROUTER = URLRouter(websocket_urlpatterns)


async def finds_no_token(scope, receive, send):
    await ROUTER({**scope, "user": AnonymousUser()}, receive, send)


WRONG_ROUTES = pytest.mark.parametrize(
    ("application", "cause"),
    [
        (ROUTER, "has no session middleware"),
        (finds_no_token, "has no session middleware"),
        (SessionMiddlewareStack(finds_no_token), "has replaced that user"),
    ],
    ids=["bare", "token", "session and token"],
)


@WRONG_ROUTES
async def test_denied_value_names_the_cause(application, cause, caplog):
    ann = await SiteVisitor.named("ann")
    assert not await watched(await ann.open(), application=application, cookie=ann.cookie)
    assert cause in caplog.text
    assert "{% cache %}" not in caplog.text


@WRONG_ROUTES
async def test_denied_log_names_the_cause(application, cause, caplog):
    ann = await SiteVisitor.named("ann")
    async with Client(application=application, cookie=ann.cookie) as client:
        await client.expect("hello")
        await client.say("follow", logs={"test.events": {}})
        await client.expect("error", code="forbidden")
    assert cause in caplog.text


@pytest.mark.parametrize("stack", [SessionMiddlewareStack, AuthMiddlewareStack])
async def test_correct_route_is_not_blamed(stack, caplog):
    ann = await SiteVisitor.named("ann")
    assert not await watched({"test.views": "invalid"}, application=stack(ROUTER), cookie=ann.cookie)
    assert "needs a watch token" in caplog.text


async def test_route_is_not_blamed_for_a_visitor_without_a_session(caplog):
    assert not await watched({"test.views": "invalid"}, application=finds_no_token)
    assert "needs a watch token" in caplog.text
