"""`{% dref_block ... shared=True %}`: one rendering for all pages, which knows nothing of any visitor."""

import asyncio
import html
import json
import re
from contextvars import ContextVar
from datetime import UTC, datetime
from ipaddress import ip_address

import pytest
from asgiref.testing import ApplicationCommunicator
from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpResponse, StreamingHttpResponse
from django.middleware.csrf import get_token
from django.template import engines
from django.urls import path
from django.utils import timezone

from dref_django.asgi import get_asgi_application
from dref_django.live import shared_renders
from tests.live.access.rendered_site import SiteVisitor, pytestmark  # noqa: F401
from tests.live.client import TIMEOUT

CONTENT = "{{ user }} {{ request.user }} {{ messages|join:'' }} {{ request.COOKIES }} {% csrf_token %}{{ csrf_token }}"
renders = []


def page(request):
    renders.append(request)
    messages.info(request, f"Welcome, {request.user}")
    request.session["seen"] = get_token(request)
    source = "{% load dref %}{% dref_block 'changed' shared=True %}" + CONTENT + "{% enddref_block %}{{ everything }}"
    everything = [request.user, request.META, getattr(request, "scope", None)] if "curious" in request.GET else ""
    return HttpResponse(engines["django"].from_string(source).render({"everything": everything}, request))


visitor = ContextVar("visitor", default="nobody")
ZONES = {"tokyo": "Asia/Tokyo", "fixed": timezone.get_fixed_timezone(-90), "utc": UTC, None: "Europe/Berlin"}


def clock(request):
    source = "{% load dref %}{% dref_block 'changed' shared=True %}at {{ start|date:'H:i' }}{% enddref_block %}"
    with timezone.override(ZONES[request.COOKIES.get("zone")]):
        start = datetime(2026, 3, 1, 12, tzinfo=UTC)
        return HttpResponse(engines["django"].from_string(source).render({"start": start}, request))


async def endless():
    while True:
        yield b"x" * 2**20


urlpatterns = [path("page/", page), path("größe/", page), path("private/", login_required(page))]
urlpatterns += [path("endless/", lambda request: StreamingHttpResponse(endless()))]
urlpatterns += [path("clock/", clock), path("visitor/", lambda request: HttpResponse(visitor.get()))]


@pytest.fixture
def get(settings):
    """Requests an address of one process; with a `token`, as the refresh of a shared block."""
    settings.ROOT_URLCONF = __name__
    renders.clear()
    application = get_asgi_application()

    async def get(address, token="", query=b"", signature=None, application=application, **headers):
        if token:
            headers |= {"dref_refresh": token, "dref_shared": signature or shared_renders.sign(address)}
        pairs = [
            (name.replace("_", "-").encode(), text.encode()) for name, text in {"host": "testserver", **headers}.items()
        ]
        scope = {"type": "http", "method": "GET", "path": address, "query_string": query, "headers": pairs}
        server = ApplicationCommunicator(application, {**scope, "client": ("203.0.113.7", 1), "user": "outer-secret"})
        await server.send_input({"type": "http.request"})
        start, body = await server.receive_output(TIMEOUT), await server.receive_output(TIMEOUT)
        await server.wait(TIMEOUT)
        return start["status"], {name.lower(): value for name, value in start["headers"]}, body["body"].decode()

    return get


async def test_one_rendering_for_each_version_address_host_and_language(get):
    visitors = [await SiteVisitor.named(name) for name in ("ann", "bob", "guest")]
    answers = await asyncio.gather(*(get("/page/", "v1", cookie=each.cookie) for each in visitors))
    assert answers == [await get("/page/", "v1")] * 3
    assert len(renders) == 1
    await get("/page/", "v2")
    await get("/page/", "v2", query=b"page=2")
    await get("/page/", "v2", host="acme.shop.example")
    await get("/page/", "v2", accept_language="de")
    assert len(renders) == 5


async def test_view_that_tries_finds_nothing_of_the_visitor(get):
    ann = await SiteVisitor.named("ann")
    secrets = {"authorization": "Bearer secret", "x_forwarded_for": "203.0.113.7", "remote_user": "secret"}
    cookie = f"{ann.cookie}; csrftoken={'secret00' * 4}"
    status, headers, text = await get("/page/", "v1", query=b"curious", cookie=cookie, **secrets)
    assert status == 200
    assert not re.search(f"secret|203\\.0|\\bann\\b|{ann.browser.cookies['sessionid'].value}", text)
    assert b"set-cookie" not in headers
    assert headers[b"cache-control"] == b"no-store"


@pytest.mark.parametrize("address", ["/page/", "/größe/"])
async def test_block_is_the_same_in_the_visitors_own_page_and_in_a_refresh(get, address):
    ann = await SiteVisitor.named("ann")
    *_, own = await get(address, cookie=ann.cookie)
    state = json.loads(html.unescape(re.findall('data-dref-block="(.*?)"', own)[0]))
    *_, refreshed = await get(address, "v1", signature=state["shared"]["signature"])
    for text in (own, refreshed):
        assert "</template>AnonymousUser AnonymousUser  {} <template" in text


async def test_view_does_not_see_the_context_variables_of_the_first_visitor(get):
    application = get_asgi_application()

    async def outer_middleware(scope, receive, send):
        visitor.set("ann")
        await application(scope, receive, send)

    assert (await get("/visitor/", application=outer_middleware))[2] == "ann"
    assert (await get("/visitor/", "v1", application=outer_middleware))[2] == "nobody"


async def test_request_does_not_come_from_a_private_address(get):
    await get("/page/", "v1")
    assert not ip_address(renders[0].META["REMOTE_ADDR"]).is_private


async def test_times_stay_in_the_zone_of_the_page(get):
    for zone, expected in {"tokyo": "at 21:00", "fixed": "at 10:30", "utc": "at 12:00"}.items():
        *_, text = await get("/clock/", cookie=f"zone={zone}")
        for version in ("v1", "v2"):
            assert expected in text
            signature = json.loads(html.unescape(re.findall('data-dref-block="(.*?)"', text)[0]))["shared"]["signature"]
            *_, text = await get("/clock/", version, signature=signature)
        assert expected in text
    assert (await get("/clock/", "v1", signature=shared_renders.sign("/clock/") + ":Asia/Tokyo"))[0] == 400


async def test_view_that_needs_a_user_fails_aloud(get, caplog):
    ann = await SiteVisitor.named("ann")
    status, _, text = await get("/private/", "v1", cookie=ann.cookie)
    assert (status, text) == (403, "")
    assert "'/private/' answered the refresh of a shared block with status 302" in caplog.text


async def test_no_view_runs_without_the_signature_of_a_template(get):
    status, *_ = await get("/page/", "v1", signature=shared_renders.sign("/private/"))
    assert (status, renders) == (400, [])


@pytest.mark.parametrize(("limit", "value"), [("MOST_RENDERINGS", 2), ("MOST_BYTES", 1), ("KEEP", 0)])
async def test_what_is_kept_is_bounded(get, monkeypatch, limit, value):
    monkeypatch.setattr(shared_renders, limit, value)
    for token in ("v1", "v2", "v3", "v1"):
        assert (await get("/page/", token))[0] == 200
    assert len(renders) == 4


async def test_endless_answer_is_given_up(get, caplog):
    assert (await get("/endless/", "v1"))[0] == 500
    assert "give the block the url= of a smaller one" in caplog.text
