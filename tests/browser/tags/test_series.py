"""Charts of series in the browser, from a real server whose clock the test moves."""

import math
import random
from datetime import timedelta
from decimal import Decimal

import pytest

from dref_django import DRef, backends
from tests.series.conftest import NOON, added, clock_at, series
from tests.support.live_site import live_site
from tests.support.patience import PATIENCE

HEAD = """<!doctype html><html lang="en-GB"><meta name="viewport" content="width=device-width">
<link rel="icon" href="data:,"><style>:root { color-scheme: light dark; font-family: sans-serif }
dref-chart { height: 11rem; margin-bottom: 1rem; --dref-chart-color: #3a7bd5 }</style>
{% dref_script %}{% dref_status %}"""
CHART = "document.querySelector('dref-chart').chart"
DRAWN = "[...document.querySelectorAll('dref-chart')].every((each) => each.chart?.plot)"


@pytest.fixture
def site(django_db_blocker, monkeypatch):
    monkeypatch.setattr("dref_django.tags.series_charts.LONGEST_BLOCK", PATIENCE)
    with live_site(django_db_blocker) as site:
        site.clock = backends.get_backend().clock = clock_at()
        yield site


@pytest.fixture
def page(chrome, site):
    with chrome.page() as page:
        yield page


def show(page, site, html, **context):
    site.html, site.context = HEAD + html, context
    page.open(site.url)
    page.wait_for(DRAWN)


def wait_for_numbers(page, *numbers):
    page.wait_for(f"{CHART}.plot.data[1].join() === '{','.join(map(str, numbers))}'")


def test_is_complete_without_a_connection(page, site, settings):
    settings.DREF_LIVE = {"URL": "/nowhere/"}
    show(page, site, '{% dref_chart revenue window="3m" step="1m" %}', revenue=added(series("test.a"), Decimal("1.50")))
    wait_for_numbers(page, 0, 0, 1.5)
    assert page.evaluate(f"{CHART}.summary.textContent") == "test.a: total 1.50, lowest 0, highest 1.5"


def test_moves_with_values_and_with_time(page, site):
    revenue = series("test.a")
    site.clock.advance(59 * 60)
    show(page, site, '{% dref_chart revenue window="3m" step="1m" kind="bars" %}', revenue=revenue)
    page.wait_for_text("dref-status", "live")
    added(revenue, 1)
    wait_for_numbers(page, 0, 0, 1)
    site.clock.advance(60)
    wait_for_numbers(page, 0, 1, 0)
    added(revenue, 2)
    wait_for_numbers(page, 0, 1, 2)


def test_the_lowest_chart_has_a_scale(page, site):
    lines = {"one": added(series("test.a"), 2300), "other": added(series("test.b"), 1)}
    show(page, site, '{% dref_chart one other style="height: auto" %}', **lines)
    page.wait_for(f"{CHART}.plot.axes[1]._splits?.length")
    assert page.evaluate(f"{CHART}.plot.axes[1]._splits.length") > 1


def test_the_first_time_has_room_beside_small_numbers(page, site):
    show(page, site, '{% dref_chart one window="3m" step="1m" %}', one=added(series("test.a"), 1))
    page.wait_for(f"{CHART}.plot.axes[0]._values?.length")
    room = f"""(({{ ctx, bbox, axes }}) => {{
      ctx.font = axes[0].font[0];
      return bbox.left - ctx.measureText("10:00 AM").width / 2;
    }})({CHART}.plot)"""
    assert page.evaluate(room) >= 0


def test_a_series_of_another_back_end(page, site, settings):
    settings.DREF_BACKENDS = {"stats": "memory"}
    backends.get_backend("stats").clock = site.clock
    show(
        page, site, '{% dref_chart revenue window="2m" step="1m" %}', revenue=added(series("test.a", using="stats"), 1)
    )
    page.wait_for_text("dref-status", "live")
    added(series("test.a", using="stats"), 2)
    wait_for_numbers(page, 0, 3)


def test_a_denied_series_is_marked(page, site):
    show(page, site, "{% dref_chart allowed secret %}", allowed=series("test.a"), secret=series("secret"))
    page.wait_for("document.querySelector('dref-chart').dataset.drefStale === 'forbidden'")


def test_times_are_those_of_the_zone_of_the_page(page, site):
    html = '{% timezone "Asia/Kolkata" %}{% dref_chart one other window="24h" step="1h" %}{% endtimezone %}'
    page.look(width=500, height=400, scheme="light")
    show(page, site, html, one=added(series("test.a", label="A"), Decimal("9.90")), other=series("test.b", label="B"))
    assert page.evaluate(f"{CHART}.ticks({CHART}.plot).map({CHART}.tickText, {CHART})") == ["4 Mar", "6:00", "12:00"]
    page.evaluate("document.querySelector('dref-chart').dispatchEvent(new KeyboardEvent('keydown', { key: 'End' }))")
    readout = page.evaluate(f"{CHART}.readout.textContent")
    assert readout.startswith("A 9.90 · B 0, 4 Mar, 17:30")


def test_the_line_of_a_ref_takes_decimals_and_days(page, site):
    price = DRef("test.price", Decimal("12347.60"))
    show(page, site, '{% dref_chart price window="1d" %}', price=price)
    page.wait_for(f"{CHART}.values.at(-1) === 12347.6")
    assert page.evaluate(f"[{CHART}.window, {CHART}.tickText({CHART}.range[0])]") == [86400, "\N{MINUS SIGN}24h"]


def test_looks(page, site, pictures):
    dice = random.Random(3)
    revenue, refunds, latency = series("test.a", label="Revenue"), series("test.b", label="Refunds"), series("test.c")
    for minute in [*range(0, 1440, 2), *range(1440, 30 * 1440, 90)]:
        at, busy = NOON - timedelta(minutes=minute), 1.2 + math.cos(minute / 229)
        revenue.add(Decimal(int(busy * dice.randrange(3000, 9000))) / 100, at=at)
        refunds.add(Decimal(dice.randrange(-900, 3000)) / 100, at=at)
        if dice.random() < 0.4:
            latency.add(0.02 + busy * dice.random() / 50, at=at)
    html = """{% dref_chart revenue %}{% dref_chart revenue refunds kind="bars" step="1h" %}
    {% dref_chart revenue kind="bars" window="30d" %}{% dref_chart latency of="mean" %}"""
    show(page, site, html, revenue=added(revenue), refunds=added(refunds), latency=added(latency))
    for name, width, scheme in [("light", 900, "light"), ("dark", 900, "dark"), ("phone", 375, "light")]:
        page.look(width=width, height=820, scheme=scheme)
        fits = "each.chart.plot.width === each.clientWidth && each.chart.textColour === getComputedStyle(each).color"
        page.wait_for(f"[...document.querySelectorAll('dref-chart')].every((each) => {fits})")
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        page.screenshot(pictures / f"series-{name}.png")
    assert not page.complaints


def test_total_follows_the_series_and_its_window(page, site):
    revenue = added(series("test.a"), Decimal("1.50"))
    show(page, site, '{% dref revenue window="3m" %}', revenue=revenue)
    assert page.text("dref-value") == "1.50"
    added(revenue, Decimal("2.00"))
    page.wait_for_text("dref-value", "3.50")
    site.clock.advance(600)
    page.wait_for("Number(document.querySelector('dref-value').textContent) === 0")


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_chart_without_css_has_a_title_a_height_and_a_colour(page, site, pictures, scheme):
    site.html = '<!doctype html><meta name="color-scheme" content="light dark">{% dref_script %}'
    site.html += '{% dref_chart revenue window="1h" step="5m" %}{% dref_chart visits label="Visits" %}'
    site.context = {"revenue": added(series("test.a", label="Revenue"), 12), "visits": DRef("test.visits", 3)}
    page.look(width=700, height=480, scheme=scheme)
    page.open(site.url)
    page.wait_for(DRAWN)
    page.screenshot(pictures / f"unstyled-chart-{scheme}.png")
    looks = """[...document.querySelectorAll("dref-chart")].map(({ shadowRoot, offsetHeight, chart }) =>
        [shadowRoot.querySelector("[part=title]").innerText, offsetHeight, chart.plot.series[1].stroke()])"""
    assert page.evaluate(looks) == [["Revenue", 224, "rgb(59, 125, 221)"], ["Visits", 224, "rgb(59, 125, 221)"]]
