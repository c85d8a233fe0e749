"""A site under `AsRendered`, and a visitor who opens its pages and websockets."""

import html
import json
import re
from contextlib import asynccontextmanager

import pytest
from asgiref.testing import ApplicationCommunicator
from django.contrib.auth.models import AnonymousUser, User
from django.core.cache import cache
from django.http import HttpResponse
from django.template import engines
from django.test import AsyncClient
from django.urls import path
from django.views.decorators.cache import cache_control, cache_page

from dref_django.asgi import get_asgi_application
from dref_django.live.sse import events
from dref_django.templatetags.dref import dref
from tests.live.client import TIMEOUT, Client

pytestmark = [pytest.mark.asyncio, pytest.mark.django_db(transaction=True)]

VIEWS = '{% dref "test.views" %}'
shown = {}


def page(request):
    return HttpResponse(engines["django"].from_string("{% load dref %}" + shown["source"]).render(shown, request))


async def async_page(request):
    return page(request)


urlpatterns = [
    path("page/", page),
    path("async/", async_page),
    path("cached/", cache_page(60)(page)),
    path("public/", cache_control(public=True, max_age=60)(page)),
    path("no-template/", lambda request: HttpResponse(dref("test.views"))),
    path("events/", events),
]


@pytest.fixture(autouse=True)
def _site(_isolated, settings):
    settings.ROOT_URLCONF, settings.DREF_POLICY = __name__, "dref_django.live.policy.AsRendered"
    yield
    shown.clear()
    cache.clear()


class SiteVisitor:
    """A browser: its cookies, its pages and its websocket."""

    def __init__(self):
        self.browser = AsyncClient()

    @classmethod
    async def named(cls, name):
        visitor = cls()
        if name.startswith("guest"):
            session = await visitor.browser.asession()
            await session.aset("cart", name)
            await session.asave()
        elif name.endswith("by token"):
            await User.objects.aget_or_create(username=name.split()[0])
            visitor.browser.cookies["token"] = name.split()[0]
        elif name.endswith("as bob"):
            await visitor.sign_in(name.split()[0])
            await User.objects.aget_or_create(username="bob")
            session = await visitor.browser.asession()
            await session.aset("impersonates", "bob")
            await session.asave()
        elif not name.startswith("anonymous"):
            await visitor.sign_in(name.split()[0])
        return visitor

    async def sign_in(self, name):
        self.user, _ = await User.objects.aget_or_create(username=name)
        await self.browser.aforce_login(self.user)

    @property
    def cookie(self):
        return "; ".join(f"{name}={each.value}" for name, each in self.browser.cookies.items())

    async def request(self, address, query="", headers=()):
        headers = [(b"host", b"testserver"), (b"cookie", self.cookie.encode()), *headers]
        scope = {"type": "http", "method": "GET", "path": address, "query_string": query.encode(), "headers": headers}
        server = ApplicationCommunicator(get_asgi_application(), scope)
        await server.send_input({"type": "http.request"})
        self.headers = dict((await server.receive_output(TIMEOUT))["headers"])
        return server

    async def open(self, source=VIEWS, address="/page/", **context):
        """Returns the rights in the page, by name."""
        shown.update(context, source=source)
        server = await self.request(address)
        self.html = (await server.receive_output(TIMEOUT))["body"].decode()
        await server.wait(TIMEOUT)
        found = re.findall(r'name(?:="|":")([^"]*)"(?: |,")data-right(?:="|":")([^"]*)"', html.unescape(self.html))
        return {json.loads(f'"{name}"', strict=False): right for name, right in found}

    @asynccontextmanager
    async def socket(self):
        async with Client(application=get_asgi_application(), cookie=self.cookie) as client:
            await client.expect("hello")
            yield client

    async def may_watch(self, rights, *more):
        async with self.socket() as client:
            await client.say("watch", names=[*rights, *more], rights=rights)
            while (message := await client.hear())["type"] != "watching":
                assert message["code"] == "forbidden"
        return message["names"]


def other_sign_ins(get_response):
    """A middleware for a token in a cookie, and for impersonation."""

    def middleware(request):
        if name := request.COOKIES.get("token") or request.session.get("impersonates"):
            request.user = User.objects.filter(username=name).first() or AnonymousUser()
        return get_response(request)

    return middleware


@pytest.fixture
def with_other_sign_ins(settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.other_sign_ins"]


def rotate_key(settings):
    settings.SECRET_KEY_FALLBACKS = [settings.SECRET_KEY]
    settings.SECRET_KEY = "another key"
