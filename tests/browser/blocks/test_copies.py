"""Copies of a block that have no key, as in an inclusion tag, never show another row's content as live."""

# ruff: noqa: F811 -- fixtures are imported

from django.template import Template

from tests.browser.blocks.visits import LIVE, STALE, change, pytestmark, site, visit  # noqa: F401
from tests.tracking.orders.models import Order

CARD = Template("{% load dref %}{% dref_block 'changed' %}<b>{{ row.name }}</b>{% enddref_block %}")
LIST = "{% for row in rows %}<p>{{ row.pk }}{% include card with row=row only %}</p>{% endfor %}"


def orders(*names):
    """The first letter of a name decides its primary key."""
    return [Order(pk=" abcd".index(name[0]), name=name) for name in names]


def lines(page):
    return page.evaluate("[...document.querySelectorAll('p')].map((each) => each.textContent)")


def test_copies_stay_with_their_rows_when_the_list_shifts(site, visit):
    site.context |= {"card": CARD, "rows": orders("b", "a")}
    page = visit(LIST)
    change(site, rows=orders("c", "b paid"))
    page.wait_for_text("p", "2b paid")
    page.wait_for(STALE)
    assert lines(page) == ["2b paid", "1a"]
    assert page.evaluate("[...document.querySelectorAll('b')].map((b) => b.dataset.drefStale)") == ["moved", "missing"]
    assert "give it a key" in page.evaluate("warned.join()")
    assert page.text("dref-status a") == "Reload"


def test_copy_whose_list_has_grown_is_not_given_to_the_only_row_that_is_left(site, visit):
    site.context |= {"card": CARD, "rows": orders("a")}
    page = visit(LIST)
    change(site, rows=orders("b", "a"))
    page.wait_for("document.querySelector('b').dataset.drefStale === 'moved'")
    change(site, rows=orders("b"))
    page.wait_for("document.querySelector('b').dataset.drefStale === 'missing'")
    assert lines(page) == ["1a"]


def test_cards_stay_live_beside_another_row_that_changes(site, visit):
    site.context |= {"card": CARD, "rows": orders("a", "b"), "leader": orders("a")[0]}
    page = visit("<p>{% include card with row=rows.0 %}</p><p>{% include card with row=rows.1 %}</p>")
    change(site, rows=orders("a 3", "b 5"), leader=orders("b")[0])
    page.wait_for_text("p", "a 3")
    page.wait_for(LIVE)
    assert lines(page) == ["a 3", "b 5"]


def test_podium_follows_its_positions_with_a_key_and_is_stale_without(site, visit):
    ranked = Template(CARD.source.replace("'changed'", "'changed' key='position'"))
    podium = "<p>{% include X with row=rows.0 %},{% include X with row=rows.1 %}</p>"
    site.context |= {"card": CARD, "ranked": ranked, "rows": orders("a 3", "b 2")}
    page = visit(podium.replace("X", "ranked") + podium.replace("X", "card"))
    change(site, rows=orders("b 5", "a 3"))
    page.wait_for_text("p", "b 5,a 3")
    page.wait_for(STALE)
    marks = "[...document.querySelectorAll('b')].map((b) => b.dataset.drefStale ?? '')"
    assert page.evaluate(marks) == ["", "", "moved", "moved"]
