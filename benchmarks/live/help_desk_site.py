"""A help desk with the guide's set-up of live pages, which `shared_blocks` and `memory_over_visits` serve."""

import html
import json
import re
from pathlib import Path
from typing import Any, Final

ROWS: Final = 20
INBOX: Final = """{% load dref %}<!doctype html><html lang="en"><body>{% dref_script %}{% dref_status %}<table><tbody>
{% dref_block changed shared=shared %}{% for ticket in latest %}
<tr id="ticket-{{ ticket.pk }}"><td>{{ ticket.pk }}</td><td>{{ ticket.title }}</td></tr>
{% endfor %}{% enddref_block %}</tbody></table></body></html>"""
TICKET: Final = "{% load dref %}{% dref_block ticket.votes %}{% dref ticket.votes %}{% enddref_block %}"
MIDDLEWARE: Final = (
    "django.middleware.security.SecurityMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
)

urlpatterns: list[Any] = []
renders: list[None] = []


def application(directory: str, backend: str, middleware: tuple[str, ...] = MIDDLEWARE) -> Any:
    """Sets Django up, with its rows in SQLite, and returns the ASGI application."""
    from django.conf import settings

    from dref_django.asgi import get_asgi_application

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(Path(directory, "db"))}
    settings.configure(
        SECRET_KEY="benchmarks",
        ALLOWED_HOSTS=["127.0.0.1"],
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django.contrib.sessions", "dref_django"],
        MIDDLEWARE=middleware,
        DATABASES={"default": {**database, "OPTIONS": {"init_command": "PRAGMA synchronous=OFF", "timeout": 60}}},
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
        ROOT_URLCONF=__name__,
        STATIC_URL="/static/",
        DREF_BACKEND=backend,
        DREF_POLICY="dref_django.live.policy.AsRendered",
        DREF_LIVE={"HEARTBEAT": 3600, "RECHECK": 3600},
    )
    served = get_asgi_application()
    _add_views()
    return served


def _add_views() -> None:
    from django.core.management import call_command
    from django.db import connection, models
    from django.http import HttpResponse
    from django.template import engines
    from django.urls import path

    from dref_django import lock, track
    from dref_django.fields import DRefCounterField

    call_command("migrate", verbosity=0)
    fields = {"title": models.TextField(default="The printer is on fire"), "votes": DRefCounterField()}
    meta = type("Meta", (), {"app_label": "dref_django"})
    ticket: Any = type("Ticket", (models.Model,), {"__module__": __name__, "Meta": meta, **fields})
    with connection.schema_editor() as editor:
        editor.create_model(ticket)
    ticket.objects.bulk_create(ticket() for _ in range(ROWS))
    changed = track(ticket)
    inbox_page = engines["django"].from_string(INBOX)
    ticket_page = engines["django"].from_string(TICKET)

    def inbox(request: Any) -> HttpResponse:
        renders.append(None)
        context = {
            "changed": changed,
            "latest": ticket.objects.order_by("-pk")[:ROWS],
            "shared": "shared" in request.GET,
        }
        return HttpResponse(inbox_page.render(context, request))

    def new(request: Any) -> HttpResponse:
        row = ticket.objects.create()
        with lock(f"ticket:{row.pk}"):
            row.votes.increment()
        return HttpResponse(ticket_page.render({"ticket": row}, request))

    urlpatterns.extend([path("inbox/", inbox), path("new/", new)])


def block_in(page: str) -> dict[str, Any]:
    """The state of the page's first block."""
    state: dict[str, Any] = json.loads(html.unescape(re.findall('<template data-dref-block="(.*?)"', page)[0]))
    return state
