"""A site that serves only the static files whose names have a hash, as WhiteNoise can."""

# ruff: noqa: F811 -- fixtures are imported

from django.contrib.staticfiles.storage import staticfiles_storage
from django.core.management import call_command
from django.urls import re_path

from tests.browser.blocks.visits import PLAIN, change, pytestmark, site, visit  # noqa: F401
from tests.support.live_site import serve


def test_blocks_and_charts_work(site, visit, settings, tmp_path):
    settings.STATIC_ROOT = tmp_path
    settings.STATIC_URL = "/hashed/"
    settings.STORAGES = {"staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}}
    call_command("collectstatic", interactive=False, verbosity=0, ignore_patterns=["admin"])
    for name in staticfiles_storage.hashed_files:
        (tmp_path / name).unlink()
    site.urlpatterns.insert(0, re_path("^hashed/(?P<path>.*)", serve, {"document_root": tmp_path}))
    page = visit(PLAIN + "{% dref_chart changed %}")
    change(site, text="second")
    page.wait_for_text("#text", "second")
    page.wait_for("Boolean(document.querySelector('dref-chart').chart?.plot)")
    assert not page.complaints


def test_script_that_imports_another_url_shares_the_pages_connection(site, visit, settings):
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"
    page = visit("{% dref changed %}")
    page.evaluate("void (window.first = socket_)")
    page.evaluate("import('/static/dref_django/dref.js?another').then((module) => void (window.dref = module))")
    page.evaluate("void dref.watch('changed', (value) => (window.seen = value))")
    change(site)
    page.wait_for("window.seen === 1")
    assert page.evaluate("[socket_ === first, dref.status.state]") == [True, "connected"]
    assert page.evaluate("document.querySelector('dref-value') instanceof dref.DRefElement")
