"""Live columns in a real browser."""

import json
import os
import sys
from contextlib import ExitStack
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from django.db import connections, transaction
from django.db.models import F

from dref_django import track
from dref_django.live.rendering.render import EMPTY
from dref_django.testing import isolate
from dref_django.tracking import columns
from tests.browser.site import serving
from tests.live.sources.columns.conftest import database  # noqa: F401
from tests.live.sources.columns.models import LIVE as COLUMNS
from tests.live.sources.columns.models import Ticket
from tests.live.sources.columns.pages import ALIAS
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.support.processes import ROOT, wait_until
from tests.support.web_site import WebSite
from tests.tracking.conftest import own_tracking  # noqa: F401

LIVE = "document.documentElement.dataset.drefStatus === 'connected'"
STALE = "document.documentElement.dataset.drefStatus === 'stale'"
TEXT = "document.querySelector('p').innerText.trim()"
BLOCK = "{% dref_block t.stock %}<p>{{ t.stock }}</p>{% enddref_block %}<b>{% dref t.status %}</b>"
# Counts the refreshes that a page has planned, and shortens its pauses.
PROBE = """
window.busy = 0;
window.heard = [];
const later = setTimeout;
window.setTimeout = (call, ms, ...more) => {
  if (call.name !== "refresh") return later(call, ms, ...more);
  busy++;
  return later(async () => { await call(...more); busy--; }, Math.min(ms, 600));
};
window.WebSocket = class extends WebSocket {
  constructor(...given) { super(...given); this.addEventListener("message", ({ data }) => heard.push(data)); }
};
"""


class Uvicorn(WebSite):
    def _command(self):
        options = ["--factory", "--workers", "2", "--port", str(self.port), "--app-dir", str(ROOT), "--lifespan", "off"]
        patience = ["--timeout-worker-healthcheck", str(int(PATIENCE))]
        return [sys.executable, "-m", "uvicorn", "tests.browser.tags.columns_site:application", *options, *patience]

    def _answers(self):
        return self.log_tail(100).count("Started server process") == 2


@pytest.fixture(autouse=True)
def _isolated(django_db_blocker):
    with django_db_blocker.unblock(), isolate():
        yield


@pytest.fixture
def ticket(database, monkeypatch):  # noqa: F811
    monkeypatch.setattr(columns, "listed", {})
    track(Ticket, live=COLUMNS)
    return Ticket.objects.create()


@pytest.fixture
def visit(ticket, chrome):
    with serving(DREF_LIVE={"EVENTS_URL": ""}) as site, ExitStack() as stack:
        site.before = lambda request: site.context.update(t=Ticket.objects.get())

        def opened(body):
            site.body = body
            page = stack.enter_context(chrome.page())
            page.call("Page.addScriptToEvaluateOnNewDocument", source=PROBE)
            page.open(site.address)
            page.wait_for("heard.some((text) => text.includes('digest'))")
            return page

        opened.site = site
        yield opened


def test_two_workers_follow_every_kind_of_write_in_two_languages(ticket, chrome, request, redis_server):
    with installed(make("redis", request)) as backend, ExitStack() as stack:
        server = Uvicorn()
        setting = {"BACKEND": "redis", "KEY_PREFIX": backend.params.key_prefix, "OPTIONS": {"URL": redis_server.url}}
        own = {"DESK_DATABASE": connections[ALIAS].settings_dict["NAME"], "DESK_BACKEND": json.dumps(setting)}
        server.environment = {**os.environ, **own}
        stack.enter_context(server)
        pages = {language: stack.enter_context(chrome.page()) for language in ("de", "en")}
        for language, page in pages.items():
            page.open(f"{server.url}{language}/")
            page.wait_for(LIVE)
            page.evaluate("window.seen = []; addEventListener('dref:change', (event) => seen.push(event.detail))")

        def both_show(**texts):
            for language, text in texts.items():
                pages[language].wait_for(f"{TEXT} === {json.dumps(text)}")

        both_show(
            de=f"Waiting | 50 items | 0,000 | {EMPTY} | | open", en=f"Waiting | 50 items | 0.000 | {EMPTY} | | open"
        )
        ticket.status, ticket.stock, ticket.total = "yes", 1235, Decimal("1234.5")
        ticket.due = datetime(2026, 7, 1, 22, 30, tzinfo=UTC)
        ticket.save()
        de = "Ja | {} | 1234,500 | 2. Juli 2026 00:30 | Do 00:30 |{}"
        en = "Yes | {} | 1234.500 | July 1, 2026, 6:30 p.m. | Wed 18:30 |{}"
        both_show(de=de.format("1.235 items", " open"), en=en.format("1,235 items", " open"))
        with transaction.atomic(ALIAS):
            Ticket.objects.update(stock=777)
            transaction.set_rollback(True, ALIAS)
        Ticket.objects.update(stock=F("stock") - 1)
        both_show(de=de.format("1.234 items", " open"), en=en.format("1,234 items", " open"))
        ticket.stock, ticket.is_open = 1, False
        Ticket.objects.bulk_update([ticket], ["stock", "is_open"])
        both_show(de=de.format("1 item", ""), en=en.format("1 item", ""))
        for language, page in pages.items():
            assert page.evaluate("document.querySelector('progress').value") == 1
            assert "777" not in page.evaluate("seen.join()")
            with chrome.page(scripts=False) as fresh:
                fresh.open(f"{server.url}{language}/")
                assert fresh.evaluate(TEXT) == page.evaluate(TEXT)
        ticket.delete()
        both_show(**dict.fromkeys(pages, "- | - item- | - | - | - |".replace("-", EMPTY)))
        assert [list(page.complaints) for page in pages.values()] == [[], []]


def test_block_refreshes_only_when_its_value_changes(visit):
    page = visit(BLOCK)
    Ticket.objects.update(status="yes")
    page.wait_for_text("b", "Yes")
    assert (page.evaluate("busy"), visit.site.refreshes) == (0, [])
    Ticket.objects.update(stock=49)
    page.wait_for_text("p", "49")
    page.wait_for(f"busy === 0 && {LIVE}")
    assert len(visit.site.refreshes) == 1


def test_block_behind_a_replica_is_stale_until_it_has_the_value(ticket, visit):
    page = visit(BLOCK)
    visit.site.before = lambda request: visit.site.context.update(t=ticket)
    Ticket.objects.update(stock=49)
    page.wait_for(f"{STALE} && document.querySelector('p').dataset.drefStale === 'lagging'")
    ticket.refresh_from_db()
    page.wait_for_text("p", "49")
    page.wait_for(LIVE)


def test_view_that_writes_the_column_of_its_block_comes_to_rest(visit):
    def count_view(request):
        visit.site.context.update(t=Ticket.objects.get())
        Ticket.objects.update(stock=F("stock") + 1)

    visit.site.before = count_view
    pages = [visit(BLOCK + "<i>{% dref t.stock %}</i>") for _ in range(2)]

    def is_at_rest():
        stock = Ticket.objects.get().stock
        state = [page.evaluate("[document.querySelector('i').textContent, busy]") for page in pages]
        return state == [[str(stock), 0]] * 2 and Ticket.objects.get().stock == stock

    wait_until(is_at_rest, "the pages to come to rest", PATIENCE)
    visit.site.before = lambda request: visit.site.context.update(t=Ticket.objects.get())
    Ticket.objects.update(stock=1000)
    for page in pages:
        page.wait_for_text("p", "1000")
