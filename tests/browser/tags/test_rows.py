"""Whole table rows in a real browser, by websocket and by polling, with watch tokens alone."""

import json
from contextlib import ExitStack

import pytest
from django.test import override_settings
from django.urls import include, path

from dref_django import DRef, Flag, track
from dref_django.live.policy import AsRendered
from dref_django.testing import isolate
from dref_django.tracking import columns
from tests.browser.site import serving
from tests.browser.tags.signing_clock import HOUR, now  # noqa: F401
from tests.live.sources.columns.conftest import database  # noqa: F401
from tests.live.sources.columns.models import LIVE as COLUMNS
from tests.live.sources.columns.models import Agent, Ticket
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.tracking.conftest import own_tracking  # noqa: F401

LIVE = "document.documentElement.dataset.drefStatus === 'connected'"
BADGE = '{% dref_attr t.status "class" "badge" new="warn" "in-progress"="busy" yes="good" %}'
SPY = """
window.parsed = [];
const parse = JSON.parse;
JSON.parse = (text) => (parsed.push(text), parse(text));
"""


@pytest.fixture(autouse=True)
def _isolated(django_db_blocker):
    with django_db_blocker.unblock(), isolate():
        yield


@pytest.fixture(params=["websocket", "poll"])
def visit(request, database, chrome, monkeypatch):  # noqa: F811
    """Opens a table with the given row for each ticket."""
    monkeypatch.setattr(columns, "listed", {})
    track(Ticket, live=[*COLUMNS, "agent"])
    Ticket.objects.create()
    live = {"POLL_INTERVAL": 0.2, "URL": "/dref/ws/" if request.param == "websocket" else ""}
    with serving(DREF_LIVE=live) as site, override_settings(DREF_POLICY=AsRendered), ExitStack() as stack:
        site.urlpatterns.insert(0, path("dref/", include("dref_django.urls")))
        site.context["tickets"] = Ticket.objects.select_related("agent").order_by("pk").all

        def opened(row, after=""):
            site.body = "<table><tbody>{% for t in tickets %}" + row + "{% endfor %}</tbody></table>" + after
            page = stack.enter_context(chrome.page())
            page.call("Page.addScriptToEvaluateOnNewDocument", source=SPY)
            page.open(site.address)
            page.wait_for(f"{LIVE} && document.documentElement.dataset.drefTransport === '{request.param}'")
            return page

        opened.site = site
        opened.live = live
        yield opened


def wait_for_classes(page, *classes):
    page.wait_for(
        f"[...document.querySelector('b').classList].sort().join() === {json.dumps(','.join(sorted(classes)))}"
    )


def test_attributes_follow_without_the_view(visit):
    visit.site.context.update(flag=Flag("test.new"), mood=DRef("test.mood", "calm"))
    page = visit(
        "<tr><td><b "
        + BADGE
        + """ {% dref_attr flag "class" True="new" %}></b>
        <button id="buy" {% dref_attr t.stock "disabled" 0=True %} {% dref_attr mood "title" calm="Calm" %}>"""
    )
    assert page.evaluate("[buy.disabled, buy.title]") == [False, "Calm"]
    page.evaluate("document.querySelector('b').classList.add('mine')")
    Ticket.objects.update(status="in-progress", stock=0)
    DRef("test.mood").set("secret")
    Flag("test.new").roll_out(percent=100)
    wait_for_classes(page, "badge", "busy", "mine", "new")
    page.wait_for("buy.disabled && !buy.hasAttribute('title')")
    Ticket.objects.all().delete()
    wait_for_classes(page, "badge", "mine", "new")
    assert "secret" not in page.evaluate("parsed.join()")
    assert (visit.site.refreshes, list(page.complaints)) == ([], [])


def test_marker_in_a_visitors_html_cannot_set_a_link(visit):
    page = visit("<tr><td><b " + BADGE + "></b><a id='link'></a>")
    page.evaluate("""{
      const state = JSON.parse(document.querySelector('b').attributes[1].value);
      link.setAttribute('data-dref-attr-title', JSON.stringify({ ...state, attribute: 'href' }));
    }""")
    Ticket.objects.update(status="yes")
    wait_for_classes(page, "badge", "good")
    assert page.evaluate("link.href") == ""


def test_block_follows_a_nullable_foreign_key_and_keeps_its_badge_current(visit):
    block = "{% dref_block t.agent %}<b " + BADGE + ">{{ t.agent.name|default:'Nobody' }}</b>{% enddref_block %}"
    page = visit("<tr><td>" + block)
    page.evaluate("document.querySelector('b').classList.add('mine')")
    for name, status, colour in [("Ann", "yes", "good"), ("Bob", "in-progress", "busy"), (None, "new", "warn")]:
        Ticket.objects.update(agent=name and Agent.objects.create(name=name), status=status)
        page.wait_for_text("b", name or "Nobody")
        wait_for_classes(page, "badge", colour, "mine")
    page.wait_for(LIVE)


def test_json_parts_and_a_late_maximum_follow_and_reveal_nothing_else(visit):
    page = visit(
        """<tr><td><b>{% dref t.extra.message %}</b>{% dref_flag t.extra.failed id="failed" %}!{% enddref_flag %}
        {% dref_progress t.stock max=t.total %}{% dref_progress t.extra.done max=t.extra.total %}"""
    )
    bars = "[...document.querySelectorAll('progress')].map((bar) => bar.position).join()"
    assert page.evaluate(bars) == "-1,-1"
    Ticket.objects.update(
        total=200, extra={"message": "Hi", "failed": "secret", "key": "secret", "done": 1, "total": 2}
    )
    page.wait_for_text("b", "Hi")
    page.wait_for(f"{bars} === '0.25,0.5' && !failed.hidden")
    assert "secret" not in page.evaluate("parsed.join()")


def test_tokens_of_attributes_and_maximums_are_renewed(visit, now):  # noqa: F811
    visit.live["RECHECK"] = 0.1
    page = visit("<tr><td><b " + BADGE + "></b>{% dref_progress t.stock max=t.total %}")
    now[0] += HOUR + 1
    wait_until(lambda: visit.site.refreshes, "the page to ask for new tokens", PATIENCE)
    Ticket.objects.update(status="yes", total=100)
    wait_for_classes(page, "badge", "good")
    page.wait_for(f"document.querySelector('progress').position === 0.5 && {LIVE}")


def test_script_follows_a_column_by_its_name(visit):
    page = visit("<tr><td>{% dref t.status %}")
    page.evaluate("""import(document.querySelector('script').src).then(({ watch }) => {
      watch('dref.column:desk/desk.ticket.1.status', (value) => (window.seen = value));
    })""")
    Ticket.objects.update(status="yes")
    page.wait_for("window.seen === 'yes'")


def test_cells_get_their_formats_after_a_script_has_removed_the_first_row(visit):
    Ticket.objects.create()
    visit.site.policy = ""
    page = visit("<tr><td>{% dref t.status %}", after="<script>document.querySelector('tr').remove()</script>")
    Ticket.objects.update(status="yes")
    page.wait_for_text("td", "Yes")
    assert len(visit.site.refreshes) == 1


def test_500_rows_with_three_columns_a_badge_and_a_block(visit):
    Ticket.objects.bulk_create(Ticket() for _ in range(499))
    cells = "{% dref t.status %} {% dref t.stock %} {% dref t.note %}"
    page = visit(f"<tr {BADGE}><td>{cells} {{% dref_block t.agent %}}{{{{ t.agent.name }}}}{{% enddref_block %}}")
    Ticket.objects.update(status="yes", stock=1, note="x", agent=Agent.objects.create())
    rows = "[...document.querySelectorAll('tr.good')].filter((row) => row.textContent === 'Yes 1 x Ann')"
    page.wait_for(f"{rows}.length === 500 && {LIVE}")
    assert page.evaluate("parsed.length") < 500 * 200  # a review for each value would parse 500 * 500 blocks
    assert not page.complaints


def test_bar_keeps_moving_if_the_policy_denies_its_maximum(visit):
    class OnlyStock(AsRendered):
        def allows(self, user, ref_name, action):
            return ref_name.endswith(".stock")

    Ticket.objects.update(stock=1, total=10)
    page = visit("<tr><td>{% dref_progress t.stock max=t.total %}")
    with override_settings(DREF_POLICY=OnlyStock):
        page.open(visit.site.address)
        page.wait_for(f"{LIVE} && !document.querySelector('[data-dref-stale]')")
        Ticket.objects.update(stock=5)
        page.wait_for("document.querySelector('progress').position === 0.5")
