"""What does an expensive page cost as a live block, beside htmx polling?

A signed-in dashboard has 15 cards, each with two queries on PostgreSQL and a table of 40 rows. It is open in Chromium,
once for each way, and each tab has a gunicorn worker of its own. htmx fetches only the cards, every five seconds. The
counter is in Redis. "idle" has no commits, and "busy" has one per second. Each phase lasts a minute. The figures are
the processor time of the worker, polls included. It needs the npm packages of `make browser`.
"""

import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any, Final

from benchmarks import harness
from benchmarks.live import polling_site
from benchmarks.live.polling import Site
from tests.browser.chrome import Chrome
from tests.support.processes import ROOT

CARDS: Final = 15
CONTENT: Final = """{% for card in cards %}<section><h2>{{ card.count }} rows</h2><table>
{% for row in card %}<tr id="row-{{ row.pk }}"><td>{{ row.name|title }}<td>{{ row.pk|floatformat:2 }}
<td>{{ user.date_joined|timesince }}{% endfor %}</table></section>{% endfor %}"""
FRAME: Final = "{% load dref %}<!doctype html><link rel='icon' href='data:,'>"
WAYS: Final = {
    "htmx": '<script src="/htmx.js"></script><div hx-get="/cards" hx-trigger="every 5s">CONTENT</div>',
    "plain block": "{% dref_script %}{% dref_block %}CONTENT{% enddref_block %}",
    "counter and every=60": '{% dref_script %}{% dref_block "auth.group.changes" every=60 %}CONTENT{% enddref_block %}',
}


def application() -> object:
    from django.conf import settings
    from django.http import HttpResponse
    from django.template import engines
    from django.urls import path
    from django.views.static import serve

    handler = polling_site.application()
    settings.STATIC_URL = "/static/"
    settings.DREF_LIVE = {"URL": ""}

    from django.contrib.auth.models import Group

    renderings = 0

    def view(request: Any, template: Any) -> HttpResponse:
        nonlocal renderings
        renderings += 1
        size = Group.objects.count() // CARDS
        cards = [Group.objects.order_by("pk")[size * card : size * (card + 1)] for card in range(CARDS)]
        return HttpResponse(template.render({"cards": cards, "user": request.user}, request))

    sources = {f"way{number}": FRAME + way.replace("CONTENT", CONTENT) for number, way in enumerate(WAYS.values())}
    urls = polling_site.urlpatterns
    for route, source in {**sources, "cards": CONTENT}.items():
        urls.append(path(route, view, {"template": engines["django"].from_string(source)}))
    urls.append(path("renderings", lambda request: HttpResponse(str(renderings))))
    htmx = ROOT / "tests/browser/node_modules/htmx.org/dist"
    urls.append(path("htmx.js", serve, {"document_root": htmx, "path": "htmx.min.js"}))
    urls.append(path("static/<path:path>", serve, {"document_root": ROOT / "dref_django/static"}))
    return handler


def renderings_of(site: Site) -> int:
    return int(site.request("/renderings", {})[0])


def measure(sites: Sequence[Site], table: str, seconds: int) -> list[Sequence[str]]:
    from django.contrib.auth.models import Group

    rendered_before = [renderings_of(site) for site in sites]
    before = [site.cost()["seconds"] for site in sites]
    began = time.monotonic()
    for second in range(seconds):
        if table == "busy":
            Group.objects.filter(pk=1).update(name=f"changed {second}")
        time.sleep(max(began + second + 1 - time.monotonic(), 0))
    costs = [site.cost()["seconds"] - start for site, start in zip(sites, before, strict=True)]
    rendered = [renderings_of(site) - start for site, start in zip(sites, rendered_before, strict=True)]
    return [
        (table, way, f"{60_000 * cost / seconds:,.0f}", f"{costs[0] / cost:.2f}", f"{60 * count / seconds:.0f}")
        for way, cost, count in zip(WAYS, costs, rendered, strict=True)
    ]


def main(seconds: int = 60, rows_per_card: int = 40) -> None:
    servers = harness.set_up("django.contrib.sessions")
    from django.contrib.auth.models import Group, User

    from dref_django import track

    track(Group, using="redis")
    User.objects.create(username="ann")
    Group.objects.bulk_create(Group(pk=number + 1, name=f"row {number}") for number in range(CARDS * rows_per_card))
    with ExitStack() as stack:
        sites = [
            Site("gunicorn", "startproject", servers, stack, module="benchmarks.live.blocks_beside_htmx") for _ in WAYS
        ]
        chrome = stack.enter_context(Chrome())
        pages = [stack.enter_context(chrome.page()) for _ in WAYS]
        for number, (site, page) in enumerate(zip(sites, pages, strict=True)):
            page.open(f"http://127.0.0.1:{site.port}/in")
            page.open(f"http://127.0.0.1:{site.port}/way{number}")
        measure(sites, "warm-up", 15)
        rows = [*measure(sites, "idle", seconds), *measure(sites, "busy", seconds)]
        for page in pages:
            page.wait_for_text("#row-1 td", f"Changed {seconds - 1}")
    harness.table(("table", "way", "ms per tab and minute", "ratio", "renderings per minute"), rows)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
