"""A program in which a page of one tenant follows the users with one last name, by polling and by websocket."""

import asyncio
import json

from asgiref.sync import sync_to_async
from django import test
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection
from django.http import HttpResponse
from django.urls import include, path
from django_tenants.utils import schema_context

from dref_django import track
from dref_django.asgi import get_asgi_application
from tests.ecosystem.customers.models import Client as Tenant
from tests.live.client import Client
from tests.live.polling.client import Poller
from tests.tags.blocks import render, states

HOST = "north.example"


def page(request):
    rows = User.objects.filter(last_name="smith")
    return HttpResponse(render("{% dref_block rows %}{% enddref_block %}", request, rows=rows))


urlpatterns = [path("north/", page), path("dref/", include("dref_django.urls"))]


def add_user(name, last_name):
    with schema_context("north"):
        User.objects.create(username=name, last_name=last_name)
    connection.close()


def rename_all():
    with schema_context("north"):
        User.objects.update(first_name="new")
    connection.close()


def polls(browser, rights):
    """Returns how many messages the page gets after each write."""
    poller = Poller(*rights, browser=browser, rights=rights)
    counts = [len(poller.poll())]
    for write in (lambda: add_user("ann", "jones"), lambda: add_user("bob", "smith"), rename_all):
        write()
        counts.append(len(poller.poll()))
    assert not poller.errors
    return counts


async def websocket(rights):
    """Returns the names of which the page is told after a write for it, and after one for everybody."""
    async with Client(application=get_asgi_application(), host=HOST, origin=f"http://{HOST}") as client:
        await client.expect("hello")
        await client.watch(*rights, rights=rights)
        while client.texts.keys() != rights.keys():
            await client.hear()
        await sync_to_async(add_user)("cy", "smith")
        first = await client.hear()
        await sync_to_async(rename_all)()
        return [first["name"], (await client.hear())["name"]]


def main():
    track(User, by=["last_name"])
    call_command("migrate_schemas", "--shared", verbosity=0)
    tenant = Tenant(schema_name="north", name="north")
    tenant.save(verbosity=0)
    tenant.domains.create(domain=HOST)
    browser = test.Client(HTTP_HOST=HOST)
    (state,) = states(browser.get("/north/").text)
    rights = {ref["name"]: ref["data-right"] for ref in state["refs"]}
    print(json.dumps({"names": list(rights), "polls": polls(browser, rights), "told": asyncio.run(websocket(rights))}))
    connection.close()
