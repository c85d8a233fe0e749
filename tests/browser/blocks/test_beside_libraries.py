"""Tables of rows that come and go, with htmx, Alpine, Bootstrap and Turbo as npm has them."""

# ruff: noqa: F811 -- fixtures are imported

import pytest

from tests.browser.blocks.libraries import ALPINE, BOOTSTRAP, BOTH_HTMX, HTMX, ROWS, desk, is_visible, rows, show, table  # noqa: F401
from tests.browser.blocks.visits import LIVE, STALE, change, pytestmark, rest, site, visit  # noqa: F401

TURBO = '<script src="/npm/@hotwired/turbo/dist/turbo.es2017-umd.js" data-turbo-eval="false"></script>'


@BOTH_HTMX
@pytest.mark.parametrize("ids", [True, False], ids=["ids", "no ids"])
def test_htmx_button_acts_on_its_own_row(desk, visit, ids, htmx):
    button = '<td><button hx-post="/part/close/{{ n }}" hx-swap="none">Close</button></td>'
    page = visit(htmx + table(button, ids))
    for numbers, clicked in [("432", "4"), ("53", "5"), ("63", "3")]:
        show(desk, page, numbers)
        page.click(f"[data-n='{clicked}'] button")
        page.wait_for("!document.querySelector('.htmx-request')")
    assert desk.posts == ["close/4", "close/5", "close/3"]
    show(desk, page, "6")  # although its button has the focus
    assert not page.complaints


@BOTH_HTMX
def test_rows_that_htmx_loads_are_live(desk, visit, htmx):
    desk.parts["rows"] = rows("<td>{% dref_flag changed %}<div>changed</div>{% enddref_flag %}</td>")
    page = visit(htmx + '<table><tbody hx-get="/part/rows" hx-trigger="load"></tbody></table>')
    page.wait_for(f"{ROWS} === '321'")
    show(desk, page, "432")
    show(desk, page, "5")
    page.wait_for(f"document.querySelector('tbody > #t5:only-child') && {LIVE}")


@pytest.mark.parametrize("library", [HTMX, TURBO], ids=["htmx", "Turbo"])
def test_page_is_live_after_a_link_and_after_back(desk, visit, library):
    desk.body = '<main hx-boost="true"><h1>{{ request.path }}</h1><a href="/next/">Next</a>' + table() + "</main>"
    page = visit("{% if request.path == '/' %}" + library + "{% endif %}" + desk.body)
    page.evaluate("window.isSameDocument = true")
    page.click("a")
    page.wait_for_text("h1", "/next/")
    show(desk, page, "432")
    page.evaluate("history.back()")
    page.wait_for_text("h1", "/")
    show(desk, page, "54")
    assert page.evaluate("window.isSameDocument")


def test_rows_that_a_turbo_frame_loads_are_live(desk, visit):
    desk.parts["frame"] = f'<turbo-frame id="tickets">{table()}</turbo-frame>'
    page = visit(TURBO + '<turbo-frame id="tickets" src="/part/frame"></turbo-frame>')
    page.wait_for(f"{ROWS} === '321'")
    show(desk, page, "432")
    show(desk, page, "4")


@BOTH_HTMX
@pytest.mark.parametrize("target", ["tr", "td"])
def test_form_that_htmx_has_swapped_in_stays_until_it_is_saved(desk, visit, target, htmx):
    swap = f'hx-target="closest {target}" hx-swap="outerHTML"'
    cell = f'<td><button hx-get="/part/edit" {swap}>Edit</button> {{{{ text }}}}</td>'
    form = f'<td><form hx-post="/part/save" {swap}><input name="title"><button>Save</button></form></td>'
    around = '<tr id="t2"><th>2</th>%s</tr>' if target == "tr" else "%s"
    desk.parts = {"edit": around % form, "save": around % "<td>saved</td>"}
    page = visit(htmx + table(cell))
    page.click("#t2 button")
    page.wait_for("document.forms.length")
    show(desk, page, "4321", text="second")
    page.click("input")
    page.call("Input.insertText", text="Draft")
    page.click("#t4 th")
    show(desk, page, "43", shown="432")
    assert page.evaluate("document.forms[0].title.value") == "Draft"
    desk.context["rows"] = "432"
    page.click("form button")
    page.wait_for_text("#t2 td", "Edit second")
    page.wait_for(LIVE)


@BOTH_HTMX
def test_what_htmx_has_loaded_into_a_row_stays_until_the_server_changes_that_place(desk, visit, htmx):
    desk.parts["more"] = "loaded"
    lazy = '<td class="lazy" hx-get="/part/more" hx-trigger="load">wait</td>'
    page = visit(htmx + table(lazy + '<td class="more" hx-get="/part/more">{{ text }}</td>'))
    page.click("#t2 .more")
    page.wait_for_text("#t2 .more", "loaded")
    show(desk, page, "432")
    page.wait_for("[...document.querySelectorAll('.lazy')].every((each) => each.textContent === 'loaded')")
    assert page.text("#t2 .more") == "loaded"
    change(desk, text="second")
    page.wait_for_text("#t2 .more", "second")


MODAL = """<td>{{ text }}</td><td><button data-bs-toggle="modal" data-bs-target="#m{{ n }}">Reply</button>
<div class="modal {{ text }}" id="m{{ n }}" tabindex="-1"><div class="modal-dialog"><div class="modal-content">
<textarea name="reply"></textarea><a data-bs-dismiss="modal">Close</a></div></div></div></td>"""
MENU = """<td><div class="dropdown"><button data-bs-toggle="dropdown" aria-expanded="false">More</button>
<ul class="dropdown-menu"><li>Close</li></ul></div></td>"""


def test_bootstrap_modal_outlasts_refreshes_and_its_row(desk, visit):
    page = visit(BOOTSTRAP + table(MODAL))
    page.click("#t2 button")
    page.wait_for(is_visible("#m2"))
    show(desk, page, "4321", text="second")
    assert page.text("#t2 td") == "second"
    assert page.evaluate("m2.matches('.modal.show.second:not(.first)')")
    show(desk, page, "43", shown="432")
    page.wait_for(f"t2.matches('[data-dref-held]') && {STALE}")
    page.click("#m2 textarea")
    page.call("Input.insertText", text="Dear Ann")
    show(desk, page, "543", shown="5432")
    assert page.evaluate("m2.querySelector('textarea').value") == "Dear Ann"
    page.click("#m2 a")
    page.wait_for(f"{ROWS} === '543' && !document.querySelector('.modal-backdrop') && {LIVE}")


@pytest.mark.parametrize("ids", [True, False], ids=["ids", "no ids"])
def test_bootstrap_menu_stays_open_in_its_own_row(desk, visit, ids):
    page = visit(BOOTSTRAP + table(MENU, ids))
    page.click("[data-n='2'] button")
    opened = "[...document.querySelectorAll('.dropdown-menu.show')].map((each) => each.closest('tr').dataset.n)"
    show(desk, page, "4321")
    assert page.evaluate(opened) == ["2"]
    show(desk, page, "531", shown="5321")
    assert page.evaluate(opened) == ["2"]
    page.click("dref-status")
    page.wait_for(f"{ROWS} === '531' && {LIVE}")


def test_row_without_an_id_is_held_with_its_table_if_the_block_is_around_that(desk, visit):
    inner = table(MENU, ids=False).replace("{% dref_block changed %}", "").replace("{% enddref_block %}", "")
    page = visit(BOOTSTRAP + "{% dref_block changed %}" + inner + "{% enddref_block %}")
    page.click("[data-n='2'] button")
    show(desk, page, "4321")
    assert page.evaluate("document.querySelector('.dropdown-menu.show').closest('tr').dataset.n") == "2"
    show(desk, page, "431", shown="4321")
    page.wait_for(STALE)
    page.click("dref-status")
    page.wait_for(f"{ROWS} === '431' && {LIVE}")


PANEL = """<td x-data="{ open: false, tags: ['a', 'b'], n: {{ n }} }"><b>{{ text }}</b>
<button @click="open = !open" x-text="open ? 'Less' : 'More'" :class="{ shut: !open }"></button>
<p x-show="open" x-cloak><template x-for="tag in tags"><i x-text="tag + n"></i></template>
<template x-if="open"><u>!</u></template></p></td>"""


def test_alpine_keeps_its_state_and_what_it_has_rendered(desk, visit):
    page = visit(ALPINE + table(PANEL))
    cells = "[...document.querySelectorAll('td')].map((each) => each.innerText.replace(/\\s/g, '')).join()"
    page.wait_for_text("#t2 button", "More")
    page.click("#t2 button")
    page.wait_for(is_visible("#t2 p"))
    show(desk, page, "432", text="x")
    page.wait_for(f"{cells} === 'xMore,xMore,xLessa2b2!'")
    assert page.evaluate("document.querySelectorAll('.shut').length") == 2
    show(desk, page, "43", shown="432", text="y")
    page.click("#t2 button")
    page.click("#t4 button")
    page.wait_for(f"{cells} === 'yLessa4b4!,yMore' && {LIVE}")
    assert not page.complaints


def test_alpine_component_starts_again_with_other_data_unless_it_is_open(desk, visit):
    page = visit(ALPINE + table(PANEL.replace("n: {{ n }}", "n: '{{ text }}'")))
    page.wait_for_text("#t2 button", "More")
    page.click("#t2 button")
    page.wait_for(is_visible("#t2 p"))
    show(desk, page, "432", text="x")
    page.wait_for_text("#t3 i", "ax")
    assert page.evaluate(is_visible("#t2 p"))
    page.click("#t2 button")
    page.wait_for_text("#t2 i", "ax")
