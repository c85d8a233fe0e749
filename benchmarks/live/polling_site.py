"""The site that `polling` serves: the same column of 5 or 500 rows, as live tags and as an htmx fragment."""

import os
import time
from collections.abc import Callable
from typing import Any, Final

from benchmarks import harness
from benchmarks.whole_site import startup_site

VARIABLE: Final = "DREF_BENCHMARK_SITE"
MIDDLEWARE: Final = [
    "django.middleware.gzip.GZipMiddleware",
    *startup_site.MIDDLEWARE,
    "django.middleware.locale.LocaleMiddleware",
    f"{__name__}.load_account",
]
TEMPLATES: Final = {
    "live": "{% load dref %}{% for row in rows %}<tr><td>{{ row.pk }}<td>{% dref row.name %}{% endfor %}",
    "htmx": "{% for row in rows %}<tr><td>{{ row.pk }}<td>{{ row.name }}{% endfor %}",
}

urlpatterns: list[Any] = []


def load_account(get_response: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Stands for the middleware that loads the user, and then a profile and an organization, in every request."""

    def middleware(request: Any) -> Any:
        if request.user.is_authenticated:
            request.organization = request.user.groups.first()
            request.profile = request.user.__class__.objects.values("email").get(pk=request.user.pk)
        return get_response(request)

    return middleware


def application() -> object:
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application

    from dref_django.asgi import get_asgi_application

    server, redis, postgres = os.environ[VARIABLE].split()
    harness.configure(
        harness.Servers(redis, postgres),
        "django.contrib.sessions",
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["127.0.0.1"],
        MIDDLEWARE=MIDDLEWARE,
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
        DREF_BACKENDS={"default": redis},
    )
    settings.DATABASES["default"]["OPTIONS"] = {"pool": True}
    _add_views()
    return get_wsgi_application() if server == "gunicorn" else get_asgi_application()


def _add_views() -> None:
    from django.contrib import auth
    from django.contrib.auth.decorators import login_required
    from django.contrib.auth.models import Group, User
    from django.http import HttpResponse, JsonResponse
    from django.template import engines
    from django.urls import include, path

    from dref_django import track
    from dref_django.tracking import open_connections

    track(Group, live=["name"])
    templates = {way: engines["django"].from_string(source) for way, source in TEMPLATES.items()}
    queries = 0

    def count(execute: Callable[..., Any], sql: str, *rest: Any) -> Any:
        nonlocal queries
        queries += sql.startswith("SELECT")
        return execute(sql, *rest)

    def sign_in(request: Any) -> HttpResponse:
        auth.login(request, User.objects.get())
        return HttpResponse()

    @login_required
    def page(request: Any, way: str, size: int) -> HttpResponse:
        return HttpResponse(templates[way].render({"rows": Group.objects.order_by("pk")[:size]}, request))

    def cost(request: Any) -> HttpResponse:
        return JsonResponse({"seconds": time.process_time(), "queries": queries})

    open_connections.wrap_all(count)
    urlpatterns.extend([path("in", sign_in), path("cost", cost), path("<way>/<int:size>", page)])
    urlpatterns.append(path("dref/", include("dref_django.urls")))
