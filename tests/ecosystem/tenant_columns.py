"""A program in which the superusers of two tenants, all with the key 1, watch their own and each other's names."""

import asyncio
import json
import threading

from asgiref.sync import sync_to_async
from channels.testing import HttpCommunicator
from django import test
from django.contrib import auth
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection
from django.http import HttpResponse
from django.template import engines
from django.urls import include, path
from django_tenants.utils import schema_context

from dref_django import track
from dref_django.asgi import get_asgi_application
from dref_django.backends import scopes
from tests.ecosystem.customers.models import Client as Tenant
from tests.live.client import TIMEOUT, Client
from tests.live.polling.client import Poller
from tests.live.sources.columns.pages import Element

TENANTS = ("north", "south")
NAMES = [f"dref.column:{place}auth.user.1.first_name" for place in ("", "@public/", "@north/", "@south/")]


def rendered(request):
    template = engines["django"].from_string("{% load dref %}{% dref request.user.first_name %}")
    return HttpResponse(template.render({"request": request}, request))


def page(request):
    auth.login(request, User.objects.get())
    return rendered(request)


async def async_page(request):
    await auth.alogin(request, await User.objects.aget())
    return rendered(request)


urlpatterns = [path("north/", page), path("south/", async_page), path("dref/", include("dref_django.urls"))]


def rename(schema):
    with schema_context(schema):
        User.objects.update(first_name=f"{schema} again")
    connection.close()


async def visit(tenant):
    """Returns the values that the page gets, and those of `NAMES` that it may watch with its one right."""
    host = f"{tenant}.example"
    request = HttpCommunicator(get_asgi_application(), "GET", f"/{tenant}/", headers=[(b"host", host.encode())])
    answer = await request.get_response(TIMEOUT)
    await request.wait(TIMEOUT)
    cookies = "; ".join(
        value.decode().split(";")[0].strip() for key, value in answer["headers"] if key == b"Set-Cookie"
    )
    element = Element(answer["body"].decode())
    async with Client(application=get_asgi_application(), host=host, origin=f"http://{host}", cookie=cookies) as client:
        await client.expect("hello")
        await client.say("watch", names=NAMES, rights=dict.fromkeys(NAMES, element.attributes["data-right"]))
        await client.expect("error", code="forbidden")
        permitted = (await client.expect("watching"))["names"]
        first = await client.value(element.key)
        await sync_to_async(rename)(tenant)
        return [first, await client.value(element.key)], permitted


async def visits():
    followed, permitted = zip(*await asyncio.gather(*map(visit, TENANTS)), strict=True)
    return {
        "followed": dict(zip(TENANTS, followed, strict=True)),
        "permitted": dict(zip(TENANTS, permitted, strict=True)),
    }


def polls():
    """Returns what a page of the north gets by polling, and whether the south rejects its pass."""
    browser = test.Client(HTTP_HOST="north.example")
    token = Element(browser.get("/north/").text).attributes["data-right"]
    poller = Poller(*NAMES, browser=browser, rights=dict.fromkeys(NAMES, token))
    poller.poll()
    assert scopes.of_page.get() is None  # the worker's next request may be another tenant's
    return {"polled": poller.values, "pass is rejected": poller.request(HTTP_HOST="south.example").json()["renew"]}


def main():
    track(User, live=["first_name"])
    call_command("migrate_schemas", "--shared", verbosity=0)
    for name in TENANTS:
        tenant = Tenant(schema_name=name, name=name)
        tenant.save(verbosity=0)
        tenant.domains.create(domain=f"{name}.example")
    for name in ("public", *TENANTS):
        with schema_context(name):
            User.objects.create(pk=1, username="ann", first_name=name, is_staff=True, is_superuser=True)
    print(json.dumps(asyncio.run(visits()) | polls()))
    for thread in threading.enumerate():
        if thread.name == "dref-columns":
            thread.join()  # it closes its connection
    connection.close()
