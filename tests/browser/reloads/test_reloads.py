"""After each event, an open page shows what a reload shows, or is marked as stale.

It gets no new value that a reload would deny. While its visitor is allowed, it also becomes live again.
"""

import os
import sqlite3
import sys
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.anchors import anchors_in
from tests.support.patience import PATIENCE
from tests.support.processes import ROOT, wait_until
from tests.support.servers import RedisServer
from tests.support.web_site import WebSite

DIFFERENCES = {
    "default": "changed-default",
    "untyped": "value-of-another-kind",
    "ref field of a deleted row": "field-of-a-deleted-row",
    "room": "room-before-connecting",
    "late attribute": "late-attribute",
    "flag of enum": "enum-as-a-flag",
}
"""The cases that may break the rule, each with the anchor of the manual's sentence about it."""

SCRIPT = Path(__file__).with_name("compare.js").read_text()
LIVE = "document.documentElement.dataset.drefStatus === 'connected'"
COMMANDS = {
    "uvicorn": ["-m", "uvicorn", "--lifespan", "off", "--timeout-graceful-shutdown", "1", "--port"],
    "daphne": ["-m", "daphne", "--port"],
}


class Site(WebSite):
    program = "uvicorn"

    def _command(self):
        (self.dir / "portal.py").write_text(f"from {__package__}.site import application\napplication = application()")
        return [sys.executable, *COMMANDS[self.program], str(self.port), "portal:application"]

    def _answers(self):
        return any(line in self.log_tail() for line in ("Uvicorn running", "Listening on"))

    def do(self, action):
        self.get(f"do/{action}/")

    def sql(self, statement):
        with closing(sqlite3.connect(self.dir / "site.db", timeout=PATIENCE)) as database, database:
            database.execute(statement)


@pytest.fixture(scope="module", params=["uvicorn websocket", "daphne websocket", "uvicorn events", "uvicorn poll"])
def site(request):
    with RedisServer(appendonly=False) as redis:
        site = Site()
        site.program, site.transport = request.param.split()
        own = {"PYTHONPATH": str(ROOT), "SITE_REDIS": redis.url, "SITE_TRANSPORT": site.transport}
        site.environment = {**os.environ, **own}
        with site:
            site.do("migrate")
            yield site


@contextmanager
def opened(chrome, site, visitor):
    with chrome.page() as page:
        page.open(f"{site.url}do/enter-{visitor}/")
        page.open(site.url)
        page.evaluate(SCRIPT)
        page.wait_for(f"{LIVE} && document.documentElement.dataset.drefTransport === '{site.transport}'")
        assert_shows_a_reload(page)
        page.evaluate("interruptions = 0")
        yield page


@pytest.fixture
def page(request, chrome, site):
    site.do("ordinary")
    site.do("exclude")
    with opened(chrome, site, getattr(request, "param", "user")) as page:
        yield page


def assert_shows_a_reload(page, still_differs=()):
    """Waits until all cases agree, apart from `DIFFERENCES`. Of those, `still_differs` must differ."""
    found = {}

    def agrees():
        found.clear()
        found.update(page.evaluate("compare()"))
        return {*still_differs} <= found.keys() <= DIFFERENCES.keys()

    with suppress(TimeoutError):
        wait_until(agrees, "the page to agree", PATIENCE)
    assert {*still_differs} <= found.keys()
    assert {name: texts for name, texts in found.items() if name not in DIFFERENCES} == {}, "open, reloaded, {% if %}"


def assert_recovers(site, page):
    page.wait_for("interruptions")
    site.do("zero")
    site.do("include")
    assert_shows_a_reload(page)


def test_change_expiry_and_deletion(site, page):
    site.do("zero")
    assert_shows_a_reload(page, ["flag of enum", "room", "untyped"])
    for action in ("none", "ordinary"):
        site.do(action)
        assert_shows_a_reload(page)
    site.do("briefly")
    page.wait_for_text("[data-case=int]", "0")
    assert_shows_a_reload(page)
    site.do("ordinary")
    assert_shows_a_reload(page)
    site.do("delete")
    assert_shows_a_reload(page, ["ref field of a deleted row"])


def test_changed_rollout(site, page):
    for action in ("include", "exclude", "switch-on", "exclude"):
        site.do(action)
        assert_shows_a_reload(page)


@pytest.mark.parametrize(
    ("page", "end"),
    [("user", "logout"), ("user", "expire-session"), ("guest", "flush"), ("guest", "expire-session")],
    indirect=["page"],
)
def test_end_of_a_session(chrome, site, page, end):
    page.evaluate(f"download('/do/{end}/')")
    assert page.evaluate("download('/')") is False
    page.wait_for("Object.values(cases(document, isStale)).every(Boolean)")
    before = page.evaluate("cases(document, shown)")
    site.do("zero")
    site.do("include")
    with opened(chrome, site, "guest"):  # by now, a page that is still served has the values too
        assert page.evaluate("cases(document, shown)") == before


@pytest.mark.parametrize("page", ["guest"], indirect=True)
def test_guest_who_signs_in(site, page):
    page.evaluate("download('/do/enter-user/')")
    assert_recovers(site, page)


def test_renewal_of_tokens(site, page):
    site.do("age-tokens")
    assert_recovers(site, page)


def test_restart_with_another_default(site, page):
    site.environment["SITE_DEPLOY"] = site.environment.get("SITE_DEPLOY", "") + "new"
    site.restart()
    assert_recovers(site, page)


def test_brief_database_error(site, page):
    site.sql("ALTER TABLE django_session RENAME TO away")
    try:
        page.wait_for("document.documentElement.dataset.drefStatus === 'reconnecting'")
    finally:
        site.sql("ALTER TABLE away RENAME TO django_session")
    assert_recovers(site, page)


def test_value_that_is_too_large_for_daphne(site, page):
    site.do("large")
    assert_shows_a_reload(page)
    assert ("--websocket-max-message-size" in site.log_tail(10_000)) is (site.program == "daphne")


def test_manual_describes_each_difference():
    anchors = anchors_in("\n".join(path.read_text() for path in (ROOT / "docs").rglob("*.md")))
    assert [name for name, anchor in DIFFERENCES.items() if anchor not in anchors] == []
