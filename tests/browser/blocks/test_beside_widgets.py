"""Blocks with Select2, Tom Select, Chart.js, Lucide, Bootstrap's tooltips and TinyMCE, as npm has them.

Each widget has a table of its own, and all share one page. `widgets.js` starts them. `other_engines.py` repeats these
tests in Firefox and WebKit.
"""

# ruff: noqa: F811 -- fixtures are imported

from contextlib import suppress
from pathlib import Path

import pytest
from django.http import JsonResponse
from django.urls import path

from tests.browser.blocks.libraries import BOOTSTRAP, SELECT2, desk  # noqa: F401
from tests.browser.blocks.refreshing import HELD, STEP, block, refresh
from tests.browser.blocks.visits import LIVE, pytestmark, site, visit  # noqa: F401
from tests.support.live_site import serve
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

STRICT = "default-src 'self'; img-src 'self' data:"
"""No inline script or style, and no eval(). These libraries do not work under Trusted Types."""
LIBRARIES = f"""{SELECT2}{BOOTSTRAP}
    <link rel="stylesheet" href="/npm/tom-select/dist/css/tom-select.css">
    <script src="/npm/tom-select/dist/js/tom-select.base.min.js"></script>
    <script src="/npm/chart.js/dist/chart.umd.min.js"></script>
    <script src="/npm/lucide/dist/umd/lucide.min.js"></script>
    <script src="/npm/tinymce/tinymce.min.js"></script>"""
FORM = '<form method="post" action="/save/{{ n }}/">{%% csrf_token %%}%s</form>'
SELECT = '<select name="entry"><option value="{{ value }}" selected>{{ value }}<option value="Bob">Bob</select>'
TEXTAREA = '<textarea name="entry" id="%s{{ n }}">{{ value }}</textarea>'
EDITORS = ["editor", "kept"]
CELLS = {
    "select2": FORM % SELECT,
    "ajax": FORM % '<select name="entry"><option selected>{{ value }}</select>',
    "tom": FORM % SELECT,
    "chart": '<div><canvas height="60" data-label="{{ value }}"></canvas></div>',
    "json": '<div><canvas height="60"></canvas>{{ value|json_script }}</div>',
    "lucide": '<i data-lucide="{{ value }}"></i>',
    "tooltip": '<button title="{{ value }}" data-bs-animation="false">?</button>',
    "editor": FORM % (TEXTAREA % "text"),
    "kept": FORM % f"<div data-dref-keep>{TEXTAREA % 'draft'}</div>",
}
CHANGES = [
    {},
    {"note": "old"},  # the cell beside each widget
    {"rows": {2: "x", 1: "check"}},
    {"rows": {3: "star", 2: "x", 1: "check"}},
]
"""One for each refresh. None changes the widgets of row 1."""


@pytest.fixture
def open_widgets(desk, visit):
    """Opens a page with two rows for each widget. The values of the rows are also names of icons."""
    script = {"path": "widgets.js", "document_root": Path(__file__).parent}
    desk.urlpatterns[:0] = [
        path("widgets.js", serve, script),
        path("customers/", lambda request: JsonResponse({"results": [{"id": "Bob", "text": "Bob"}]})),
    ]

    def opened(widgets, restart="", policy=""):
        desk.policy = policy
        desk.context.update(rows={2: "clock", 1: "check"}, note="new")
        tables = "".join(table_of(widget) for widget in widgets)
        page = visit(f'{LIBRARIES}{STEP}{tables}<script src="/widgets.js" data-restart="{restart}"></script>')
        assert_shown(page, widgets, ["clock", "check"])
        return page

    return opened


def table_of(widget):
    row = '<tr id="' + widget + '-{{ n }}"><th>{{ note }}</th><td>' + CELLS[widget] + "</td></tr>"
    rows = block("{% for n, value in rows.items %}\n" + row + "{% endfor %}")
    return f'<table id="{widget}"><tbody>{rows}</tbody></table>'


def assert_shown(page, widgets, values):
    """The last rows of each widget's table show these values, each in one copy of the widget."""

    def shown():
        return {widget: rows[-len(values) :] for widget, rows in page.evaluate("shown()").items()}

    expected = dict.fromkeys(widgets, values)
    with suppress(TimeoutError):  # the assertion shows the difference
        wait_until(lambda: shown() == expected, "the widgets to start", PATIENCE)
    assert shown() == expected


def enter_bob(page, widget):
    """In the last row, with the mouse and the keyboard."""
    row = f"#{widget}-1"
    if widget in EDITORS:
        editor = f"tinymce.get(document.querySelector('{row} textarea').id)"
        page.wait_for(f"{editor}.initialized")
        page.evaluate(f"void {editor}.focus()")
        page.evaluate(f"void {editor}.execCommand('SelectAll')")
        page.type("Bob")
        page.wait_for(f"{editor}.getContent() === '<p>Bob</p>'")
        return
    menu, option = ".select2-selection", ".select2-results__option:last-child"
    if widget == "tom":
        menu, option = ".ts-control", f"{row} .option:last-child"
    page.click(f"{row} {menu}")
    page.wait_for(f"document.querySelector('{option}')?.innerText.trim() === 'Bob'")
    page.click(option)


@pytest.mark.parametrize("policy", ["", STRICT], ids=["no policy", "strict"])
def test_widgets_need_no_listener_until_the_server_changes_their_element(desk, open_widgets, policy):
    page = open_widgets(list(CELLS), policy=policy)
    for change in CHANGES:
        refresh(desk, page, **change)
        assert_shown(page, CELLS, ["check"])
    assert page.evaluate(LIVE)


@pytest.mark.parametrize(
    ("restart", "policy", "widgets"),
    [
        ("guarded", "", ["select2", "ajax", "tom", "lucide", "editor"]),
        ("unconditional", STRICT, ["select2", "ajax", "lucide", "editor", "tooltip"]),
        ("later", "", ["select2", "lucide", "editor", "tooltip"]),
        ("destroy", STRICT, ["select2", "ajax", "tom", "chart", "json", "tooltip"]),
        ("update", "", ["tom", "chart", "json"]),
    ],
    ids=["guarded", "unconditional", "later", "destroy", "update"],
)
def test_restarted_widgets_stand_once_and_follow_the_server(desk, open_widgets, restart, policy, widgets):
    page = open_widgets(widgets, restart, policy)
    for change in CHANGES:
        refresh(desk, page, **change)
        assert_shown(page, widgets, list(desk.context["rows"].values()))


@pytest.mark.parametrize(("restart", "policy"), [("", ""), ("guarded", STRICT)], ids=["no listener", "guarded"])
def test_entries_in_widgets_are_shown_and_sent(desk, open_widgets, restart, policy):
    widgets = ["select2", "ajax", "tom", *EDITORS]
    page = open_widgets(widgets, restart, policy)
    for widget in widgets:
        enter_bob(page, widget)
    page.click("dref-status")  # takes the focus away
    for change in CHANGES:
        refresh(desk, page, **change)
        assert_shown(page, widgets, ["Bob"])
    assert page.evaluate("entered()") == dict.fromkeys(widgets, "Bob") | dict.fromkeys(EDITORS, "<p>Bob</p>")
    assert set(page.evaluate(HELD)) <= {"editor-1"}


def test_restarted_widgets_are_left_alone_again(desk, open_widgets):
    widgets = ["select2", "ajax", "tom", "editor"]
    page = open_widgets(widgets, "guarded")
    refresh(desk, page, rows={2: "clock", 1: "sun"})
    assert_shown(page, widgets, ["clock", "sun"])
    page.evaluate("void (window.before = [...document.querySelectorAll('.select2, .ts-wrapper, iframe')])")
    refresh(desk, page)
    assert page.evaluate("before.filter((each) => !each.isConnected).map((each) => each.className)") == []
