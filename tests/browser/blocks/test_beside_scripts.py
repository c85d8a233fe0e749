"""Blocks whose rows other scripts add, move or take over: htmx, SortableJS, select2 and DataTables as npm has them."""

# ruff: noqa: F811 -- fixtures are imported

import itertools
from functools import partial

import pytest
from django.http import HttpResponse
from django.template import engines

from tests.browser.blocks.libraries import BOTH_HTMX, JQUERY, ROWS, SELECT2, desk, rows, show, table  # noqa: F401
from tests.browser.blocks.visits import LIVE, change, pytestmark, site, visit  # noqa: F401
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

SORTABLE = '<script src="/npm/sortablejs/Sortable.js"></script>'
DATATABLES = JQUERY + '<script src="/npm/datatables.net/js/dataTables.js"></script>'
WITH_AND_WITHOUT_IDS = pytest.mark.parametrize("ids", [True, False], ids=["ids", "no ids"])


def add_button(desk, swap, ids=True):
    desk.parts["add"] = "<tr" + (' id="t9"' if ids else "") + ' data-n="9"><th>9</th></tr>'
    return f'<button hx-post="/part/add" hx-target="tbody" hx-swap="{swap}">Add</button>'


@BOTH_HTMX
@pytest.mark.parametrize(("swap", "ids"), [("beforeend", True), ("afterbegin", False)])
def test_row_that_htmx_adds_stands_once_and_goes_when_it_is_deleted(desk, visit, htmx, swap, ids):
    page = visit(htmx + add_button(desk, swap, ids) + table(ids=ids))
    page.click("button")
    page.wait_for(f"{ROWS}.includes('9')")
    show(desk, page, "9321")
    show(desk, page, "32")
    page.wait_for(LIVE)


@BOTH_HTMX
@pytest.mark.parametrize("around", ["rows", "table"])
def test_row_that_htmx_adds_after_the_refresh_has_brought_it_stands_once(desk, visit, htmx, around):
    bare = table().replace("{% dref_block changed %}", "").replace("{% enddref_block %}", "")
    body = table() if around == "rows" else "{% dref_block changed %}" + bare + "{% enddref_block %}"
    page = visit(htmx + add_button(desk, "beforeend") + body)
    show(desk, page, "3219")
    desk.refreshes.clear()
    page.click("button")
    wait_until(lambda: desk.refreshes, "a refresh", PATIENCE)
    page.wait_for(f"{ROWS} === '3219'")


def test_moved_rows_stand_once_beside_a_row_that_is_not_in_the_block(desk, visit):
    page = visit(f"<table><tbody>{rows('', ids=False)}<tr><th>.</th></tr></tbody></table>")
    page.evaluate("document.querySelector('tbody').append(document.querySelector('tr'))")
    show(desk, page, "4321", shown="4321.")


@WITH_AND_WITHOUT_IDS
def test_table_that_is_sorted_while_the_page_loads_has_each_row_once(desk, visit, ids):
    sort = (
        "<script>for (const row of [...document.querySelectorAll('tr')].reverse()) row.parentNode.append(row)</script>"
    )
    page = visit(table(ids=ids) + sort)
    show(desk, page, "4321")


def test_card_that_is_dragged_to_the_end_stands_once(desk, visit):
    cards = "{% dref_block changed %}{% for n in rows %}<div class='card'>{{ n }}</div>{% endfor %}{% enddref_block %}"
    start = (
        "<script>Sortable.create(board, { forceFallback: true }); board.append(document.createElement('div'))</script>"
    )
    page = visit(f"{SORTABLE}<div id='board' style='padding-bottom: 90px'>{cards}</div>{start}")
    x, y = page.evaluate("(({ x, y }) => [x + 5, y + 5])(board.firstElementChild.getBoundingClientRect())")
    mouse = partial(page.call, "Input.dispatchMouseEvent", x=x, button="left", clickCount=1)
    mouse(type="mousePressed", y=y)
    shown = "[...board.querySelectorAll('.card:not(.sortable-drag)')].map((each) => each.textContent).join('')"
    steps = itertools.cycle(range(10, 110, 10))

    def has_moved():
        mouse(type="mouseMoved", y=y + next(steps))
        return page.evaluate(shown) == "213"

    wait_until(has_moved, "the card to follow the mouse", PATIENCE)
    mouse(type="mouseReleased", y=y + 100)
    change(desk, rows="4321")
    page.wait_for(f"{shown} === '4321' && board.children.length === 5 && {LIVE}")


@pytest.mark.parametrize("place", ["cell", "block"])
def test_select2_can_be_started_again_after_each_refresh(desk, visit, place):
    select = '<select name="agent{{ n }}"><option>Ann<option>Bob</select>'
    body = table(f"<td>{select}</td>")
    if place == "block":
        body = table() + "{% dref_block changed %}" + select + "{% enddref_block %}"
    start = """<script>const start = () => $("select:not(.select2-hidden-accessible)").select2();
        start(); document.addEventListener("dref:refresh", start)</script>"""
    page = visit(SELECT2 + body + start)
    page.evaluate("void $('select').last().val('Bob').trigger('change')")
    for numbers in ("4321", "54321", "654321"):
        show(desk, page, numbers)
        assert page.evaluate("$('.select2:visible').length") == page.evaluate("$('select').length")
        assert page.evaluate("$('.select2-selection__rendered').last().text()") == "Bob"


@BOTH_HTMX
def test_table_that_a_post_returns_stays_live(desk, visit, htmx):
    def view(request):
        if request.method != "POST":
            return None
        source = "{% load dref %}" + table().replace("<table>", "<table class='posted'>")
        return HttpResponse(engines["django"].from_string(source).render(desk.context, request))

    desk.before = view
    form = '<form hx-post="/close/" hx-target="table" hx-swap="outerHTML">{% csrf_token %}<button>Close</button></form>'
    page = visit(htmx + form + table())
    page.click("button")
    page.wait_for("Boolean(document.querySelector('.posted'))")
    show(desk, page, "432")
    page.wait_for(LIVE)
    assert set(desk.refreshes) == {"/"}


@pytest.mark.parametrize("moment", ["at once", "later"])
def test_table_that_datatables_takes_over_says_so(desk, visit, moment):
    body = DATATABLES + table().replace("<tbody>", "<thead><tr><td>Ticket</td></tr></thead><tbody>")
    start = "void new DataTable('table')"
    if moment == "at once":
        page = visit(f"{body}<script>{start}</script>", until="true")
    else:
        page = visit(body)
        page.evaluate(start)
    page.wait_for("document.querySelector('table').dataset.drefStale === 'removed'")
    assert page.text("dref-status").startswith("values may be old")
    assert "DataTables" in page.evaluate("warned.join()")
