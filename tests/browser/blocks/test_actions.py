"""A link or button in a block acts on the item that the visitor chose, or on nothing."""

# ruff: noqa: F811 -- fixtures are imported

import pytest

from tests.browser.blocks.libraries import BOOTSTRAP, JQUERY, ROWS, desk, is_visible, table  # noqa: F401
from tests.browser.blocks.refreshing import HELD, STEP, block, refresh
from tests.browser.blocks.visits import LIVE, pytestmark, site, visit  # noqa: F401

BUTTON = "<button data-id='{{ n }}'>Delete</button>"
CARDS = block("<main>{% for n in rows %}<div>{{ step }} " + BUTTON + "</div>{% endfor %}</main>")
LISTS = pytest.mark.parametrize("items", [table("<td>{{ step }}" + BUTTON, ids=False), CARDS], ids=["rows", "cards"])
FOCUSED = "document.activeElement.dataset.id ?? null"
CHOICE = "<div id='ask' %s><a id='yes'>Yes</a> <a>No</a></div>"
PROMPTS = {
    "Bootstrap": (
        BOOTSTRAP + "<div id='ask' class='modal'><div class='modal-dialog'><a id='yes'>Yes</a></div></div>",
        "bootstrap.Modal.getOrCreateInstance(ask).toggle()",
    ),
    "overlay": (
        "<style>#ask { position: fixed; inset: 0 } .shut { display: none }</style>" + CHOICE % "class='shut'",
        "ask.classList.toggle('shut')",
    ),
    "panel": (CHOICE % "hidden", "ask.toggleAttribute('hidden')"),
}


@pytest.mark.parametrize("prompt", PROMPTS)
def test_card_is_held_while_its_confirmation_is_open_and_its_listener_serves_the_next_item(desk, visit, prompt):
    html, toggle = PROMPTS[prompt]
    script = f"<script>const button = document.querySelector('main button'); button.onclick = () => {toggle}</script>"
    desk.context["rows"] = "1"
    page = visit(STEP + CARDS + html + script)
    page.click("main button")
    page.wait_for(is_visible("#yes"))
    refresh(desk, page, rows="2")
    assert page.evaluate(f"[button.dataset.id, {HELD}]") == ["1", ["main"]]
    page.evaluate(toggle)
    page.wait_for(f"button.dataset.id === '2' && button.isConnected && {LIVE}")


def test_confirmation_holds_nothing_while_its_row_exists_or_if_that_has_an_id(desk, visit):
    script = "<dialog></dialog><script>onclick = ({ target }) => { window.button = target; ask.showModal() }</script>"
    page = visit(
        STEP + table("<td><button>{{ rows|length }} comments</button>") + script.replace("<dialog", "<dialog id='ask'")
    )
    page.click("#t2 button")
    refresh(desk, page, rows="4321")
    assert page.evaluate(f"[button.closest('tr').id, {HELD}]") == ["t2", []]
    refresh(desk, page, rows="531")
    assert page.evaluate(f"[button.isConnected, {ROWS}]") == [False, "531"]


def test_button_keeps_its_item_while_the_modal_that_bootstrap_has_opened_for_it_is_shown(desk, visit):
    button = "<td>{{ step }}<button data-bs-toggle='modal' data-bs-target='#ask' data-id='{{ n }}'>Delete</button>"
    script = "<script>addEventListener('show.bs.modal', (event) => (window.button = event.relatedTarget))</script>"
    page = visit(PROMPTS["Bootstrap"][0] + STEP + table(button, ids=False) + script)
    page.click("[data-id='2']")
    refresh(desk, page, rows="431")
    assert page.evaluate(f"[button.dataset.id, {HELD}]") == ["2", ["tr"]]


@pytest.mark.parametrize(("links", "rows"), [(1, "431"), (2, "351")])
def test_open_menu_of_a_card_does_not_pass_to_another_item(desk, visit, links, rows):
    menu = "<div class='dropdown-menu'>" + "<a href='/{{ n }}/'>Delete</a>" * links + "</div>"
    card = "<div><button data-bs-toggle='dropdown'>{{ n }}</button>" + menu + "</div>"
    page = visit(BOOTSTRAP + STEP + block("<main>{% for n in rows %}" + card + "{% endfor %}</main>"))
    page.click("main > :nth-child(2) button")
    refresh(desk, page, rows=rows)
    assert page.evaluate(f"[document.querySelector('.show > a').pathname, {HELD}]") == ["/2/", ["main"]]


def test_panel_that_was_open_before_a_click_is_its_confirmation_only_if_it_changes(desk, visit):
    script = """<button id="open" onclick="ask.hidden = false">Open</button>
        <script>document.querySelector("[data-id='1']").onclick = () => (yes.textContent = "Delete 1")</script>"""
    page = visit(STEP + table("<td>" + BUTTON, ids=False) + CHOICE % "hidden" + script)
    page.click("#open")
    page.click("[data-id='2']")
    refresh(desk, page, rows="31")
    assert page.evaluate(f"[{ROWS}, {HELD}]") == ["31", []]
    page.click("[data-id='1']")
    refresh(desk, page, rows="3")
    assert page.evaluate(f"[{ROWS}, {HELD}]") == ["31", ["tr"]]


@LISTS
def test_focus_and_listeners_stay_with_their_item(desk, visit, items):
    script = """<script>sent = []; for (const each of document.querySelectorAll("button")) {
        const { id } = each.dataset; each.onclick = () => sent.push(id) }</script>"""
    page = visit(STEP + items + script)
    page.evaluate("document.querySelector('[data-id=\"2\"]').focus()")
    refresh(desk, page, rows="4321")
    assert page.evaluate(FOCUSED) == "2"
    page.evaluate("for (const each of document.querySelectorAll('button')) each.click()")
    assert page.evaluate("sent") == ["3", "2", "1"]
    refresh(desk, page, rows="4351")
    assert page.evaluate(FOCUSED) is None


def test_focus_stays_in_a_widget_and_in_a_held_row(desk, visit):
    cell = "<td>{{ step }}<td><input name='a{{ n }}'><td><details><summary>More</summary>" + BUTTON + "</details>"
    script = """<script>const widget = Object.assign(document.createElement("span"), { tabIndex: 0 });
        document.querySelector("input").after(widget); widget.focus()</script>"""
    page = visit(STEP + table(cell, ids=False) + script)
    refresh(desk, page)
    assert page.evaluate("document.activeElement === widget")
    page.click("summary")
    page.click("button")
    refresh(desk, page, rows="21")
    assert page.evaluate(f"[{FOCUSED}, {HELD}]") == ["3", ["tr"]]


def test_button_that_is_used_for_the_next_item_keeps_its_listener_and_jquery_reads_the_new_id(desk, visit):
    script = """<p id="toast" role="status" hidden><a>Undo</a> <a>Close</a></p><script>sent = [];
        $("button").on("click", function () { sent.push($(this).data("id")); toast.hidden = false })</script>"""
    desk.context["rows"] = "1"
    page = visit(JQUERY + STEP + CARDS + script)
    page.click("button")
    refresh(desk, page, rows="2")
    page.click("button")
    assert page.evaluate("sent") == [1, 2]


def test_toggle_and_signed_link_and_form_with_a_timestamp_keep_the_focus(desk, visit):
    content = """<p><button data-url="/7/{{ text }}/">{{ text }}</button></p>
        <p><a href="/7.pdf?Expires={{ step }}&Signature={{ step }}">File</a></p>
        <form>{% csrf_token %}<input type="hidden" name="timestamp" value="{{ step }}"><input type="submit"></form>"""
    page = visit(STEP + block(content))
    page.click("button")
    for selector in ("button", "a", "[type=submit]"):
        page.evaluate(f"(window.chosen = document.querySelector('{selector}')).focus()")
        refresh(desk, page, text="second")
        assert page.evaluate("document.activeElement === chosen"), selector
