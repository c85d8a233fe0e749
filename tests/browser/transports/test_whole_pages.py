"""Pages from the real tags and a real server, over a websocket and over Server-Sent Events."""

import gc

import pytest
from django.conf import settings as current
from django.contrib.auth.models import User
from django.http import HttpResponse
from django.test import Client
from django.urls import path

from dref_django import Counter, DRef, Flag
from tests.releases.stores import RELEASES, unpack
from tests.support.live_site import live_site

STATE = "document.documentElement.dataset.drefStatus"


@pytest.fixture(params=["/dref/ws/", ""], ids=["websocket", "events"])
def site(request, django_db_blocker, settings):
    settings.DREF_BACKENDS = {"fast": {"BACKEND": "memory", "KEY_PREFIX": "fast"}}
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.cache"  # SQLite in memory lets no thread wait
    with live_site(django_db_blocker) as started:
        current.DREF_LIVE["URL"] = request.param
        yield started


@pytest.fixture
def page(site, chrome):
    with chrome.page() as opened:
        yield opened


def test_refs_that_the_server_does_not_know_keep_their_values_and_move(site, page):
    Counter("test.hits", using="fast").set(42)
    DRef("test.job", codec="json").set({"done": 1})
    site.context = {
        "hits": Counter("test.hits", using="fast"),
        "job": DRef("test.job", {"done": 0}, codec="json"),
        "step": DRef("test.step", "waiting"),
        "flag": Flag("test.new", using="fast"),
    }
    site.html = "{% dref_script %}" + site.render(
        '{% dref hits %} {% dref job field="done" %} {% dref step %} {% dref_flag flag %}new{% enddref_flag %}'
    )
    site.context = {}
    gc.collect()
    page.open(site.url)
    page.wait_for(f"{STATE} === 'connected'")
    assert page.evaluate("document.body.innerText").strip() == "42 1 waiting"
    Counter("test.hits", using="fast").increment()
    Flag("test.new", using="fast").roll_out(percent=100)
    page.wait_for("document.body.innerText.trim() === '43 1 waiting new'")


@pytest.mark.django_db(transaction=True)
def test_page_is_stale_after_a_logout_and_live_after_the_next_sign_in(site, page):
    def sign_in(tab):
        page.call("Network.setCookie", name="sessionid", value=tab.cookies["sessionid"].value, url=site.url)

    current.DREF_POLICY = None
    orders, ann, first, second = Counter("orders"), User.objects.create_superuser("ann"), Client(), Client()
    first.force_login(ann)
    second.force_login(ann)
    site.html = '{% dref_script %}{% dref "orders" %}'
    sign_in(first)
    page.open(site.url)
    page.wait_for(f"{STATE} === 'connected'")
    first.logout()
    page.wait_for(f"{STATE} === 'stale' && document.querySelector('[data-dref-stale=forbidden]') !== null")
    orders.increment()
    sign_in(second)
    page.wait_for(f"{STATE} === 'connected'")
    assert page.text("dref-value") == "1"


def test_script_of_the_last_release_works_with_this_server(site, page, tmp_path):
    old = unpack(RELEASES[-1], "package", tmp_path) / "dref_django/static/dref_django"

    def script(request, name):
        return HttpResponse((old / name).read_bytes(), content_type="text/javascript")

    site.urlpatterns.append(path("old/<path:name>", script))
    site.html = site.render("{% dref_script %}").replace("/static/dref_django/", "/old/")
    site.html += '<dref-value name="test.a"></dref-value> <dref-flag name="dref.flag:test.b" hidden>on</dref-flag>'
    page.open(site.url)
    page.wait_for(f"{STATE} === 'connected'")
    Counter("test.a").set(5)
    Flag("test.b").set(True)
    page.wait_for("document.body.innerText.trim() === '5 on'")
