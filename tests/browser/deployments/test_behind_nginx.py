"""A page behind the nginx of docs/operations/deployment.md, with its scripts on another origin."""

import pytest
from django.test import override_settings

from dref_django import DRef
from tests.support.live_site import documented_nginx, live_site

PAGE = """<!doctype html><html lang="en"><link rel="icon" href="data:,">{% dref_script %}{% dref_status %}
{% dref visits format="number" id="visits" %}{% dref_chart visits %}"""


@pytest.mark.parametrize("transport", [{"EVENTS_URL": ""}, {"URL": ""}], ids=["websocket", "events"])
def test_page_is_live_with_hashed_scripts_from_another_origin(chrome, django_db_blocker, settings, transport):
    settings.STORAGES = {"staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}}
    with live_site(django_db_blocker, serves_static=False) as site, documented_nginx(site) as nginx:
        own = {"STATIC_URL": f"http://127.0.0.1:{nginx.second_port}/static/", "STATIC_ROOT": nginx.dir / "static"}
        with override_settings(**own, DREF_LIVE=settings.DREF_LIVE | transport), chrome.page() as page:
            visits = DRef("test.visits", default=0)
            site.html, site.context = PAGE, {"visits": visits}
            page.open(nginx.url)
            page.wait_for_text("dref-status", "live")
            visits.set(1234)
            page.wait_for_text("#visits", "1,234")
            page.wait_for("performance.getEntriesByType('resource').some(({ name }) => name.includes('uPlot'))")
            assert not [each for each in page.complaints if "/static/" in each]
