"""A project of one file, with a page for the bids of each lot. `SITE_SETTINGS` has its database and its backend."""

import json
import os

import django
from django.conf import settings

settings.configure(
    DEBUG=True,
    SECRET_KEY="only-for-tests",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.staticfiles", "dref_django"],
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
    ROOT_URLCONF=__name__,
    STATIC_URL="/static/",
    **json.loads(os.environ["SITE_SETTINGS"]),
)
django.setup()

# ruff: noqa: E402 -- models need the settings
from django.contrib.staticfiles.views import serve
from django.core.wsgi import get_wsgi_application
from django.db import connection, models
from django.http import HttpResponse
from django.template import engines
from django.urls import include, path

from dref_django import track
from dref_django.asgi import get_asgi_application

PAGE = """{% load dref %}<!doctype html><html lang="en"><link rel="icon" href="data:,">{% dref_script %}
{% dref_status %}
{% dref_block lot.bids shared=shared %}
<p>{% for bid in lot.bids.all %}{{ bid.amount }};{% endfor %}</p>
{% enddref_block %}"""


class Lot(models.Model):  # noqa: DJ008
    class Meta:
        app_label = "auction"


class Bid(models.Model):  # noqa: DJ008
    lot = models.ForeignKey(Lot, models.CASCADE, related_name="bids")
    amount = models.IntegerField()

    class Meta:
        app_label = "auction"
        ordering = ["pk"]


track(Bid, by=["lot"])


def page(request, pk):
    context = {"lot": Lot(pk=pk), "shared": "shared" in request.GET}
    return HttpResponse(engines["django"].from_string(PAGE).render(context, request))


def bid(request, pk, amount):
    Bid.objects.create(lot_id=pk, amount=amount)
    return HttpResponse()


def clear(request):
    Bid.objects.all().delete()
    return HttpResponse()


urlpatterns = [
    path("dref/", include("dref_django.urls")),
    path("static/<path:path>", serve),
    path("nothing", lambda request: HttpResponse()),
    path("clear", clear),
    path("<int:pk>/", page),
    path("<int:pk>/bid/<int:amount>", bid),
]
wsgi = get_wsgi_application
asgi = get_asgi_application

if __name__ == "__main__":
    with connection.schema_editor() as editor:
        editor.create_model(Lot)
        editor.create_model(Bid)
    Lot.objects.bulk_create([Lot(pk=1), Lot(pk=2)])
