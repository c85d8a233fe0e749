"""A portal for users, and for guests with an entry in their session. `/do/<action>/` makes something happen."""

import os
import time
from pathlib import Path
from types import SimpleNamespace

import django
from django.conf import settings

from tests.settings import MIDDLEWARE, TEMPLATES

HERE = Path(__file__).parent
ROWS = '{% load dref %}<tr data-case="row" {% dref_attr refs.bool "title" "off" True="on" %}><td></td></tr>'
IN_JSON = '{% load dref %}<p data-case="fragment in JSON">{% dref step|add:2 %}</p>'
TRANSPORTS = {"websocket": {}, "events": {"URL": "", "EVENTS_URL": "/events/"}, "poll": {"URL": ""}}

urlpatterns = []


def companies(get_response):
    def middleware(request):
        request.company = "acme"
        return get_response(request)

    return middleware


def attributes(request):
    return {"company": getattr(request, "company", None)}


def application():
    settings.configure(
        DEBUG=True,
        SECRET_KEY="only-for-tests",
        INSTALLED_APPS=[
            *(f"django.contrib.{app}" for app in ("auth", "contenttypes", "messages", "sessions", "staticfiles")),
            "dref_django",
            __package__,
        ],
        MIDDLEWARE=[*MIDDLEWARE, f"{__name__}.companies"],
        TEMPLATES=TEMPLATES,
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db", "OPTIONS": {"timeout": 60}}},
        DEFAULT_AUTO_FIELD="django.db.models.AutoField",
        ROOT_URLCONF=__name__,
        STATIC_URL="/static/",
        DREF_BACKEND={"BACKEND": "redis", "TIMEOUT": 60, "OPTIONS": {"URL": os.environ["SITE_REDIS"]}},
        DREF_POLICY="dref_django.live.policy.AsRendered",
        DREF_VISITOR_ATTRIBUTES=f"{__name__}.attributes",
        # A missed heartbeat would make a frozen page reconnect, and hide the bug.
        DREF_LIVE={"RECHECK": 0.5, "POLL_INTERVAL": 0.2, "HEARTBEAT": 600, **TRANSPORTS[os.environ["SITE_TRANSPORT"]]},
    )
    django.setup()
    from dref_django.asgi import get_asgi_application

    add_views()
    return get_asgi_application()


def add_views():
    from django.contrib import auth
    from django.contrib.auth.models import User
    from django.core import management, signing
    from django.http import HttpResponse, HttpResponseForbidden, JsonResponse
    from django.template import engines
    from django.urls import include, path

    from dref_django.live.sse import events

    from . import models

    columns = [(HERE / "column.html").read_text().replace("KIND", kind) for kind in models.COLUMNS]
    whole = (HERE / "page.html").read_text() + "".join(columns)
    sources = {"": whole, "rows": ROWS, "json": IN_JSON}
    templates = {name: engines["django"].from_string(source) for name, source in sources.items()}

    def page(request, name=""):
        if not request.user.is_authenticated and "customer" not in request.session:
            return HttpResponseForbidden()
        rows = models.Row.objects.in_bulk()
        html = templates[name].render({**vars(models), "row": rows.get(1), "other": rows[2]}, request)
        return JsonResponse({"parts": [html]}) if name == "json" else HttpResponse(html)

    def store(position, ttl=None):
        values = {kind: (*pair, None)[position] for kind, pair in models.VALUES.items()}
        for pk in (1, 2):
            row, _ = models.Row.objects.update_or_create({f"of_{kind}": values[kind] for kind in models.COLUMNS}, pk=pk)
            row.fee.set(values["decimal"], ttl=ttl)
        for kind, ref in models.refs.items():
            ref.set(values[kind], ttl=ttl)
        models.untyped.set([values["str"], values["date"], None][position], ttl=ttl)
        models.step.increment()
        models.sales.add(1)
        models.sales.flush()

    def delete(request):
        models.Row.objects.filter(pk=1).delete()
        for ref in [*models.refs.values(), models.step, models.untyped, models.Row.objects.get().fee]:
            ref.delete()

    def age_tokens(request):
        before = signing.time.time
        signing.time = SimpleNamespace(time=lambda: before() + 3601)

    def expire_session(request):
        request.session.set_expiry(-1)
        request.session.save()
        request.session.modified = False  # the browser keeps its cookie

    actions = {
        "migrate": lambda request: management.call_command("migrate", run_syncdb=True, verbosity=0),
        "enter-user": lambda request: auth.login(request, User.objects.get_or_create(username=time.time())[0]),
        "enter-guest": lambda request: request.session.update({"customer": 7}),
        "logout": auth.logout,
        "flush": lambda request: request.session.flush(),
        "expire-session": expire_session,
        "age-tokens": age_tokens,
        "ordinary": lambda request: store(0),
        "zero": lambda request: store(1),
        "none": lambda request: store(2),
        "briefly": lambda request: store(0, ttl=2),
        "delete": delete,
        "large": lambda request: models.refs["str"].set("\N{CYRILLIC SMALL LETTER ZHE}" * 160_000),
        "include": lambda request: models.beta.roll_out(where={"company": "acme"}, exclude_where={}),
        "exclude": lambda request: models.beta.roll_out(percent=100, where={}, exclude_where={"company": "acme"}),
        "switch-on": lambda request: models.beta.set(True),
    }

    def do(request, action):
        actions[action](request)
        return HttpResponse("<link rel=icon href=data:,>")

    urlpatterns.extend(
        [
            path("", page),
            path("rows/", page, {"name": "rows"}),
            path("json/", page, {"name": "json"}),
            path("do/<action>/", do),
            path("events/", events),
            path("dref/", include("dref_django.urls")),
        ]
    )
