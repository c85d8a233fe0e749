"""A project of one file that runs on every release since 0.3.0. `/change/7/` sets all that its page shows."""

import os

import django
from django.conf import settings

PAGE = """{% load dref %}<!doctype html><html lang="en"><link rel="icon" href="data:,">
{% dref_script %}{% dref_status %}
<b>{% dref sold %}</b> {% dref_flag is_odd %}<i>odd</i>{% enddref_flag %} {% dref_progress sold max=10 %}
<table><tbody>{% dref_block sold %}<tr id="row"><td>{{ count }}</td></tr>{% enddref_block %}</tbody></table>
{% dref_block sold %}{% if count %}{% dref_chart sold %}{% dref_chart sales window="1h" %}{% endif %}{% enddref_block %}
"""
CONTRIB = ["auth", "contenttypes", "sessions", "staticfiles"]


def application():
    settings.configure(
        DEBUG=True,
        SECRET_KEY="only-for-tests",
        INSTALLED_APPS=[*(f"django.contrib.{app}" for app in CONTRIB), "dref_django"],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.sqlite3"}},
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
        ROOT_URLCONF=__name__,
        STATIC_URL="/static/",
        DREF_BACKEND={"BACKEND": "redis", "KEY_PREFIX": "deploy", "OPTIONS": {"URL": os.environ["SITE_REDIS"]}},
        DREF_POLICY="dref_django.live.policy.AsRendered",
    )
    django.setup()
    from django.contrib.auth import login
    from django.contrib.auth.models import User
    from django.core.management import call_command
    from django.http import HttpResponse
    from django.template import engines
    from django.urls import path

    import dref_django
    from dref_django.asgi import get_asgi_application

    sold = dref_django.Counter("sold")
    is_odd = dref_django.Flag("is-odd")
    sales = dref_django.Series("sales")

    def sign_in(request):
        call_command("migrate", verbosity=0)
        login(request, User.objects.create(username="ann"))
        return HttpResponse("<link rel=icon href=data:,>")

    def page(request):
        context = {"sold": sold, "count": sold.get(), "is_odd": is_odd, "sales": sales}
        return HttpResponse(engines["django"].from_string(PAGE).render(context, request))

    def change(request, number):
        is_odd.set(number % 2 == 1)
        sold.set(number)
        return HttpResponse(dref_django.__file__)

    globals()["urlpatterns"] = [path("", page), path("sign-in/", sign_in), path("change/<int:number>/", change)]
    return get_asgi_application()
