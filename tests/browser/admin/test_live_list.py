"""`LiveListMixin` in a real browser, under gunicorn and a Content Security Policy, in two themes."""

import os
import signal
import sqlite3
from contextlib import closing

import pytest

from example_project.people import SUPERUSER
from tests.browser.admin.staff import logged_in
from tests.browser.blocks.clock import advance, stop_clock
from tests.browser.demo.accessibility import faults
from tests.support.patience import PATIENCE
from tests.support.processes import ROOT
from tests.support.web_site import WebSite

NOTE = "document.querySelector('.dref-list-note').innerText.trim()"
PAUSED = "paused while rows are selected"


class Site(WebSite):
    graceful = signal.SIGQUIT
    command = (
        "gunicorn tests.browser.admin.admin_site:wsgi() -b 127.0.0.1:{port} --threads 8 --preload --no-control-socket"
    )
    ready = "favicon.ico"

    def __init__(self, theme, database):
        super().__init__()
        self.database = database
        self.environment = {**os.environ, "PYTHONPATH": str(ROOT), "SITE_THEME": theme, "SITE_DATABASE": str(database)}

    def sql(self, statement, *values):
        with closing(sqlite3.connect(self.database, timeout=PATIENCE)) as connection, connection:
            return connection.execute(statement, values).fetchall()

    def add(self, names):
        for name in names:
            self.sql("INSERT INTO auth_group (id, name) VALUES (?, ?)", ord(name[0]), name)


@pytest.fixture(scope="module", params=["stock", "unfold"])
def site(request, tmp_path_factory):
    with Site(request.param, tmp_path_factory.mktemp("list") / "db") as started:
        yield started


@pytest.fixture
def signed_in(site, chrome):
    """A new tab. In a shared one, Chromium reports the previous test's pointer as moving, which delays a refresh."""
    with chrome.page() as page:
        page.look(width=1280, height=900, scheme="light")
        stop_clock(page)
        page.open(site.url + "in")
        yield page


@pytest.fixture
def open_list(site, signed_in):
    def opened(names, query="", admin="admin"):
        site.sql("DELETE FROM auth_group")
        site.add(names)
        signed_in.open(f"{site.url}{admin}/auth/group/{query}")
        signed_in.wait_for(f"{NOTE} === 'live'")
        return signed_in

    yield opened
    assert not signed_in.complaints


def rows(page):
    return page.evaluate("[...document.querySelectorAll('.field-__str__')].map((cell) => cell.textContent.trim())")


def tick(page, name):
    page.click(f".action-select[value='{ord(name)}']")


def choose_action(page):
    page.evaluate(
        "{ const menu = document.querySelector('[name=action]'); menu.value = 'show';"
        "for (const type of ['input', 'change']) menu.dispatchEvent(new Event(type, { bubbles: true })) }"
    )


def run_action(page):
    choose_action(page)
    page.evaluate("document.querySelector('button[name=index]').click()")
    page.wait_for("document.querySelector('#chosen') !== null && document.readyState === 'complete'")
    return page.text("#chosen")


def test_rows_follow_the_search_and_entries_stay(site, open_list):
    page = open_list(["a1", "b1", "c2"], "?q=1")
    choose_action(page)
    page.evaluate("searchbar.select()")
    page.call("Input.insertText", text="half")
    site.add(["d1", "e2"])
    site.sql("DELETE FROM auth_group WHERE name = 'a1'")
    site.sql("UPDATE auth_group SET name = 'b11' WHERE name = 'b1'")
    assert advance(page, 5) == 1
    assert rows(page) == ["d1", "b11"]
    assert page.evaluate("[document.activeElement.value, document.querySelector('[name=action]').value]") == [
        "half",
        "show",
    ]
    assert page.evaluate(NOTE) == "live"


def test_action_gets_a_ticked_row_that_would_leave_the_page(site, open_list):
    page = open_list("abcd")
    tick(page, "a")
    site.add("e")
    assert advance(page, 3600) == 0
    assert page.evaluate(NOTE) == PAUSED
    assert run_action(page) == "a"


def test_tick_during_a_request_pauses_the_list_until_it_is_removed(site, open_list):
    page = open_list("abcd")
    site.add("e")
    page.evaluate(
        "void (XMLHttpRequest = class extends XMLHttpRequest {"
        "send() { super.send(); if (requests === 1) document.querySelector('.action-select').click() } })"
    )
    assert advance(page, 5) == 1
    assert rows(page) == list("dcba")
    tick(page, "d")
    advance(page, 0)
    assert (rows(page), page.evaluate(NOTE)) == (list("edcb"), "live")


def test_back_does_not_move_a_tick_to_another_row(site, open_list):
    page = open_list("abcd")
    tick(page, "c")
    assert run_action(page) == "c"
    site.add("e")
    page.evaluate("history.back()")
    page.wait_for(f"document.readyState === 'complete' && {NOTE}")
    ticked = page.evaluate("[...document.querySelectorAll('.action-select:checked')].map((box) => +box.value)")
    assert set(ticked) <= {ord("c")}


@pytest.mark.parametrize("first", ["", "a"])
def test_select_all_covers_new_rows_and_new_pages(site, open_list, first):
    page = open_list(first)
    for names in ("bc", "def"):
        site.add(names)
        advance(page, 5)
    page.click("#action-toggle")
    assert page.text(".action-counter").strip() == "4 of 4 selected"
    assert page.evaluate("document.querySelector('a[href$=\"p=2\"]') !== null")
    page.evaluate("document.querySelector('.actions .question a').click()")
    assert run_action(page) == "fedcb" + first


def test_shift_click_covers_new_rows(site, open_list):
    page = open_list("ad")
    for name in "bc":
        site.add(name)
        advance(page, 5)
    tick(page, "c")
    page.call("Input.dispatchKeyEvent", type="keyDown", key="Shift", modifiers=8)
    tick(page, "a")
    assert run_action(page) == "cba"


@pytest.mark.parametrize("site", ["stock"], indirect=True)
def test_refresh_does_not_extend_the_session_even_in_a_new_worker(site, open_list):
    page = open_list("")
    site.add("a")
    advance(page, 5)
    assert rows(page) == ["a"]  # so the page has loaded all its scripts, and the server can stop
    site.stop()
    site.start()
    before = site.sql("SELECT expire_date FROM django_session")
    site.add("b")
    advance(page, 5)
    assert rows(page) == ["b", "a"]
    assert site.sql("SELECT expire_date FROM django_session") == before


@pytest.mark.parametrize("site", ["stock"], indirect=True)
def test_search_box_of_djangoql_stays_with_and_without_the_focus(site, open_list):
    page = open_list("a", admin="queries")
    page.type('name = "b"')
    for names in ("b", "c"):
        site.add(names)
        advance(page, 5)
        assert (rows(page)[0], page.evaluate(NOTE)) == (names, "live")
        page.click("#content h1")
    page.click("#changelist-search [type=submit]")
    page.wait_for(f"location.search && document.readyState === 'complete' && {NOTE} === 'live'")
    site.add("d")
    assert advance(page, 5) == 1
    assert (rows(page), page.evaluate(NOTE)) == (["b"], "live")
    assert page.evaluate("document.querySelector('textarea[name=q]').value") == 'name = "b"'


def test_list_says_what_to_do_when_the_session_has_ended(site, open_list, pictures):
    page = open_list("a")
    advance(page, 5)  # now no request for a script is under way
    site.sql("DELETE FROM django_session")
    advance(page, 5)
    page.wait_for(f"/^signed out, values as of .* Reload$/.test({NOTE})")
    page.screenshot(pictures / f"admin-stale-list-{site.environment['SITE_THEME']}.png")


def test_orders_of_the_demo_are_live(chrome, get_demo, pictures):
    demo = get_demo("redis")
    with logged_in(chrome, demo, SUPERUSER) as staff:
        page = staff.page
        staff.visit("example_project/order/")
        assert len(rows(page)) == 10
        page.wait_for(f"{NOTE} === 'live'")
        for scheme in ("light", "dark"):
            page.look(width=1280, height=700, scheme=scheme)
            page.wait_for("document.getAnimations().length === 0")
            assert faults(page, within=".dref-list-note") == []
            page.screenshot(pictures / f"admin-orders-{scheme}.png")
        assert not staff.complaints
