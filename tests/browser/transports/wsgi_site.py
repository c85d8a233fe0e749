"""A project of one file with the three lines that polling needs. Its live column is the name of a group."""

import json
import os
import sys
from functools import partial
from pathlib import Path

from django.conf import settings

PAGE = """{% load dref %}<!doctype html><html lang="en"><link rel="icon" href="data:,">{% dref_script nonce="n0nce" %}
{% dref_status %}"""
BODIES = {
    "nothing": "",
    "column": '<p id="name">{% dref group.name|upper %}</p>',
    "rows": """<p id="name">{% dref group.name|upper %}</p>
        <p id="list">{% dref_block changed %}{{ group.name }}{% enddref_block %}</p>""",
    "cell": '<p id="cell">{% dref_block group.name %}{{ group.name }}{% enddref_block %}</p>',
    "presence": """{% dref_presence group id="names" %} {% dref_presence group count=True id="count" %}
        {% dref_block visits %}{{ visits }}
        {% dref_presence group template="member.html" id="own" %}{% enddref_block %}""",
    "observing": '{% dref_presence group join=False id="names" %}',
    "counting": "{% dref_block visits %}<p>{{ count }}</p>{% enddref_block %}",
}
BODIES["everything"] = (
    BODIES["rows"]
    + BODIES["cell"]
    + """
    {% dref visits id="visits" %}{% dref_progress visits max=100 %}{% dref_flag sale %}Sale{% enddref_flag %}
    {% dref_chart sales window="1h" %}{% dref sales window="1h" id="sales" %}"""
)
STRICT = "default-src 'self'; script-src 'nonce-n0nce'; img-src data:; require-trusted-types-for 'script'"
CACHE_FIRST = """let stored;
onactivate = () => clients.claim();
onfetch = (event) => {
  if (event.request.url.includes("/poll/")) event.respondWith((stored ??= fetch(event.request)).then((r) => r.clone()));
};"""
CONTRIB = ["admin", "auth", "contenttypes", "messages", "sessions", "staticfiles"]

urlpatterns = []


def set_up():
    import django

    from tests.settings import MIDDLEWARE, TEMPLATES

    usual = {
        "DEBUG": True,
        "SECRET_KEY": "only-for-tests",
        "INSTALLED_APPS": [*(f"django.contrib.{app}" for app in CONTRIB), "dref_django"],
        "MIDDLEWARE": MIDDLEWARE,
        "TEMPLATES": [{**TEMPLATES[0], "DIRS": [Path(__file__).parent]}],
        "ROOT_URLCONF": __name__,
        "STATIC_URL": "static/",
    }
    settings.configure(**usual | json.loads(os.environ["SITE_SETTINGS"]))
    django.setup()
    add_views()


def add_views():
    from django.contrib import admin, auth
    from django.contrib.auth.models import Group, User
    from django.contrib.staticfiles.views import serve
    from django.http import HttpResponse
    from django.template import engines
    from django.urls import include, path

    from dref_django import Counter, Flag, Series, track

    visits, sale, sales = Counter("visits"), Flag("sale"), Series("sales")
    refs = {"changed": track(Group, live=["name"]), "visits": visits, "sale": sale, "sales": sales}

    def page(request, body):
        if "throttled" in request.COOKIES:
            return HttpResponse(status=429, headers={"Retry-After": "900"})
        context = {**refs, "group": Group.objects.get(), "count": partial(visits.increment)}
        html = engines["django"].from_string(PAGE + BODIES[body]).render(context, request)
        return HttpResponse(html, headers={"Content-Security-Policy": STRICT} if body == "everything" else {})

    def change(request, number):
        Group.objects.update(name=f"team {number}")
        visits.set(number)
        sale.set(True)
        sales.add(number)
        sales.flush()
        return HttpResponse()

    def sign_in(request):
        name = request.GET.get("name", "ann")
        auth.login(request, User.objects.get_or_create(username=name, is_staff=True, is_superuser=True)[0])
        return HttpResponse()

    def service_worker(request):
        return HttpResponse(CACHE_FIRST, content_type="text/javascript")

    urlpatterns.extend(
        [
            path("dref/", include("dref_django.urls")),
            path("admin/", admin.site.urls),
            path("static/<path:path>", serve),
            path("worker.js", service_worker),
            path("favicon.ico", lambda request: HttpResponse()),
            path("in", sign_in),
            path("change/<int:number>", change),
            path("<slug:body>", page),
        ]
    )


def wsgi():
    from django.core.wsgi import get_wsgi_application

    sys.modules.update(dict.fromkeys(os.environ["SITE_LACKS"].split()))
    set_up()
    return get_wsgi_application()


def asgi():
    from dref_django.asgi import get_asgi_application

    set_up()
    return get_asgi_application()


if __name__ == "__main__":
    from django.core.management import execute_from_command_line

    wsgi()
    execute_from_command_line()
