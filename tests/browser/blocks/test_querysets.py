"""Behind real servers, a bid refreshes the page of its lot, and no other."""

import json
import os
import subprocess
import sys
from contextlib import closing

import pytest

from tests.support.kinds import make
from tests.support.processes import ROOT
from tests.support.web_site import WebSite

SITE = "tests.browser.blocks.auction_site"
COMMANDS = {
    "gunicorn": f"gunicorn {SITE}:wsgi() -b 127.0.0.1:{{port}} --workers 2 --preload --no-control-socket",
    "uvicorn": f"uvicorn {SITE}:asgi --factory --port {{port}} --lifespan off",
}
COUNT_REFRESHES = 'window.refreshes = 0; document.addEventListener("dref:refresh", () => refreshes++);'


class Auction(WebSite):
    def __init__(self, server, **settings):
        super().__init__()
        self.command = COMMANDS[server]
        self.environment = {**os.environ, "SITE_SETTINGS": json.dumps(settings), "PYTHONPATH": str(ROOT)}
        subprocess.run([sys.executable, "-m", SITE], env=self.environment, check=True)


@pytest.fixture(params=COMMANDS)
def site(request, tmp_path):
    with closing(make("redis", request)) as backend:
        redis = {"BACKEND": "redis", "KEY_PREFIX": backend.params.key_prefix, "OPTIONS": backend.params.options}
    databases = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db")}}
    with Auction(request.param, DATABASES=databases, DREF_BACKEND=redis, DREF_LIVE={"POLL_INTERVAL": 0.1}) as started:
        yield started


def test_bid_refreshes_only_the_page_of_its_lot(chrome, site):
    with chrome.page() as first, chrome.page() as second:
        for page, path in ((first, "1/?shared"), (second, "2/")):
            page.call("Page.addScriptToEvaluateOnNewDocument", source=COUNT_REFRESHES)
            page.open(site.url + path)
            page.wait_for_text("dref-status", "live")
        site.get("2/bid/5")
        second.wait_for_text("p", "5;")
        site.get("1/bid/10")  # meanwhile, a refresh that the second page had due at its start is over
        first.wait_for_text("p", "10;")
        site.get("1/bid/20")
        first.wait_for_text("p", "10;20;")

        before = second.evaluate("refreshes")
        site.get("1/bid/30")
        first.wait_for_text("p", "10;20;30;")
        site.get("1/bid/40")
        first.wait_for_text("p", "10;20;30;40;")
        assert second.evaluate("refreshes") == before

        site.get("clear")  # it names no lot
        first.wait_for_text("p", "")
        second.wait_for_text("p", "")


@pytest.mark.parametrize("site", ["uvicorn"], indirect=True)
def test_new_page_does_not_refresh_for_earlier_bids_on_other_lots(chrome, site):
    with chrome.page() as early, chrome.page() as late:
        early.open(site.url + "2/")
        early.wait_for_text("dref-status", "live")
        site.get("1/")  # the server now knows the version of that lot
        site.get("2/bid/5")
        early.wait_for_text("p", "5;")

        late.call("Page.addScriptToEvaluateOnNewDocument", source=COUNT_REFRESHES)
        late.open(site.url + "1/")
        late.wait_for_text("dref-status", "live")
        for amount, shown in ((6, "5;6;"), (7, "5;6;7;")):
            site.get(f"2/bid/{amount}")
            early.wait_for_text("p", shown)
        assert late.evaluate("refreshes") == 0
