"""A project of one file for uvicorn's workers: `/de/` and `/en/` show a ticket with live columns."""

import json
import os

import django
from django.conf import settings

ALIAS = "desk"
PAGE = """{% load dref humanize i18n tz %}{% language language %}{% timezone zone %}<!doctype html>
<html lang="{{ language }}"><link rel="icon" href="data:,">{% dref_script %}{% dref_status %}
<p>{% dref t.status %} | {% dref t.stock|intcomma %} item{% dref t.stock|pluralize %} | {% dref t.total %} |
{% dref t.due %} | {% dref t.due|date:"D H:i" %} | {% dref_flag t.is_open %}open{% enddref_flag %}</p>
{% dref_progress t.stock max=2000 %}{% endtimezone %}{% endlanguage %}"""
CONTRIB = ["auth", "contenttypes", "humanize", "sessions", "staticfiles"]
ZONES = {"de": "Europe/Berlin", "en": "America/New_York"}


def application():
    desk = {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["DESK_DATABASE"]}
    settings.configure(
        DEBUG=True,
        SECRET_KEY="only-for-tests",
        INSTALLED_APPS=[*(f"django.contrib.{app}" for app in CONTRIB), "dref_django"],
        DATABASES={"default": {**desk, "NAME": ":memory:"}, ALIAS: desk},
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
        ROOT_URLCONF=__name__,
        STATIC_URL="/static/",
        DREF_BACKEND=json.loads(os.environ["DESK_BACKEND"]),
        DREF_POLICY="dref_django.live.policy.AsRendered",
    )
    django.setup()
    from django.http import HttpResponse
    from django.template import engines
    from django.urls import path

    from dref_django import track
    from dref_django.asgi import get_asgi_application
    from tests.live.sources.columns.models import LIVE, Ticket

    def view(request, language):
        context = {"t": Ticket.objects.using(ALIAS).get(), "language": language, "zone": ZONES[language]}
        return HttpResponse(engines["django"].from_string(PAGE).render(context, request))

    track(Ticket, live=LIVE)
    globals()["urlpatterns"] = [path("<language>/", view)]
    return get_asgi_application()
