"""A program in which the pages of two tenants follow a foreign key to a column and to a ref field."""

import asyncio
import json
import re
import threading

from asgiref.sync import sync_to_async
from django import test
from django.core.management import call_command
from django.db import connection, models
from django.http import HttpResponse
from django.template import engines
from django.urls import include, path
from django_tenants.utils import schema_context

from dref_django import track
from dref_django.asgi import get_asgi_application
from tests.ecosystem.customers.models import Client as Tenant
from tests.ecosystem.tenants.models import Article
from tests.live.client import Client
from tests.live.polling.client import Poller

TENANTS = {"north": 10, "south": 20}
TAGS = "{% load dref %}{% dref pin.article.title %}{% dref pin.article.score %}"


class Pin(models.Model):
    article = models.ForeignKey(Article, models.CASCADE)

    class Meta:
        app_label = "tenants"

    def __str__(self):
        return str(self.pk)


def page(request):
    return HttpResponse(engines["django"].from_string(TAGS).render({"pin": Pin.objects.get()}, request))


urlpatterns = [path("", page), path("dref/", include("dref_django.urls"))]


def move(tenant):
    with schema_context(tenant):
        Pin.objects.update(article=2)
    connection.close()


async def follow(tenant, rights):
    host = f"{tenant}.example"
    async with Client(application=get_asgi_application(), host=host, origin=f"http://{host}") as client:
        await client.expect("hello")
        await client.watch(*rights, rights=rights)
        title, score = rights
        for number in (1, 2):
            await client.until(title, f"{tenant} {number}")
            await client.until(score, TENANTS[tenant] + number)
            await sync_to_async(move)(tenant)


def polled(tenant, rights):
    poller = Poller(*rights, browser=test.Client(HTTP_HOST=f"{tenant}.example"), rights=rights)
    poller.poll()
    return [poller.values.get(key) or poller.errors[key] for key in rights]


def main():
    track(Article, live=["title"])
    track(Pin)
    call_command("migrate_schemas", "--shared", verbosity=0)
    rights = {}
    for name, score in TENANTS.items():
        connection.set_schema_to_public()
        tenant = Tenant(schema_name=name, name=name)
        tenant.save(verbosity=0)
        tenant.domains.create(domain=f"{name}.example")
        with schema_context(name):
            with connection.schema_editor() as editor:
                editor.create_model(Pin)
            for number in (1, 2):
                Article.objects.create(pk=number, title=f"{name} {number}", score=score + number)
            Pin.objects.create(article_id=1)
        html = test.Client(HTTP_HOST=f"{name}.example").get("/").text
        rights[name] = dict(re.findall('name="([^"]+)" data-right="([^"]+)"', html))

    async def follow_all():
        await asyncio.gather(*(follow(name, rights[name]) for name in TENANTS))

    asyncio.run(follow_all())
    print(json.dumps([polled(name, rights["north"]) for name in TENANTS]))
    for thread in threading.enumerate():
        if thread.name == "dref-columns":
            thread.join()  # it closes its connection
    connection.close()
