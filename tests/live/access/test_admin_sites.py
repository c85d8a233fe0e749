"""Staff whom the admin site keeps out can't watch refs by name."""

# ruff: noqa: F811 -- the fixtures are imported

import json

import pytest
from django.contrib import admin
from django.urls import include, path

from dref_django import Flag
from dref_django.admin import register
from dref_django.live import ofrep
from dref_django.live.policy import AsRendered, AsyncPolicy, Policy
from tests.live.access.handshakes import ann, install, socket  # noqa: F401
from tests.live.access.rendered_site import _site, pytestmark  # noqa: F401
from tests.live.access.rendered_site import urlpatterns as pages
from tests.live.client import TIMEOUT

NAME = "test.payroll"
payroll = Flag(NAME)
urlpatterns = [*pages, path("dref/", include("dref_django.urls")), path("flag/<key>", ofrep.evaluate)]


class Inside(Policy):
    needs_middleware = True


def has_second_factor(request):
    return request.session.get("second factor", False)


async def set_second_factor(visitor, value):
    session = await visitor.browser.asession()
    await session.aset("second factor", value)
    await session.asave()


async def by_socket(visitor):
    return await visitor.may_watch({}, NAME) == [NAME]


async def by_stream(visitor):
    server = await visitor.request("/events/", f"name={NAME}")
    body = b""
    while b'"watching"' not in body:
        body += (await server.receive_output(TIMEOUT))["body"]
    await server.send_input({"type": "http.disconnect"})
    await server.wait(TIMEOUT)
    return b"forbidden" not in body


async def by_poll(visitor):
    body = json.dumps({"names": [NAME]})
    response = await visitor.browser.post("/dref/poll/", body, "application/json", headers={"DRef-Refresh": "poll"})
    assert response.status_code == 200
    return "forbidden" not in response.text


async def by_ofrep(visitor):
    response = await visitor.browser.post(f"/flag/{NAME}", {"context": {}}, "application/json")
    return response.status_code == 200


@pytest.fixture(autouse=True)
def _strict_site(_site, settings, monkeypatch):
    settings.ROOT_URLCONF = __name__
    monkeypatch.setattr(admin.AdminSite, "has_permission", staticmethod(has_second_factor))


@pytest.mark.parametrize("may_watch", [by_socket, by_stream, by_poll, by_ofrep])
@pytest.mark.parametrize("policy", [Policy, AsyncPolicy])
async def test_permission_needs_the_admin_site(ann, settings, policy, may_watch):
    settings.DREF_POLICY = policy
    assert not await may_watch(ann)
    await set_second_factor(ann, True)
    assert await may_watch(ann)


@pytest.mark.parametrize("may_watch", [by_socket, by_stream])
@pytest.mark.parametrize("policy", [AsRendered, Inside])
async def test_site_sees_what_a_middleware_has_set(ann, settings, install, monkeypatch, policy, may_watch):
    @install
    def verify(request, get_response):
        request.is_verified = has_second_factor(request)
        return get_response(request)

    settings.DREF_POLICY = policy
    monkeypatch.setattr(admin.AdminSite, "has_permission", staticmethod(lambda request: request.is_verified))
    assert not await may_watch(ann)
    await set_second_factor(ann, True)
    assert await may_watch(ann)


async def test_open_page_loses_its_prefix_when_the_site_stops_admitting(ann, limits):
    limits(RECHECK=0.05)
    await set_second_factor(ann, True)
    async with socket(ann) as client:
        await client.say("watch", prefixes=["test.nothing."])
        await client.expect("watching", prefixes=["test.nothing."])
        await set_second_factor(ann, False)
        await client.expect("error", code="forbidden")


async def test_token_needs_no_admin_site(ann):
    assert await ann.may_watch(await ann.open()) == ["test.views"]


@pytest.mark.parametrize("serves_default", [True, False])
async def test_only_sites_with_urls_admit(ann, settings, monkeypatch, serves_default):
    own = admin.AdminSite("own")
    own.has_permission = has_second_factor
    register(own)
    monkeypatch.setattr(admin.AdminSite, "has_permission", staticmethod(lambda request: True))
    settings.ROOT_URLCONF = type("URLs", (), {"urlpatterns": [path("own/", own.urls)]})
    if serves_default:
        settings.ROOT_URLCONF.urlpatterns.append(path("admin/", admin.site.urls))
    try:
        assert await by_socket(ann) is serves_default
    finally:
        own.unregister(list(own._registry))  # Django remembers every site until it is collected
