"""Pages under `AsRendered`: every kind of tag is live, renews its right through its view, or goes stale."""

import pytest
from django.http import HttpResponse, HttpResponseForbidden
from django.template import engines
from django.test import override_settings

from dref_django import Counter, DRef, Flag, Series
from dref_django.live.policy import AsRendered
from dref_django.testing import isolate
from tests.browser.site import serving
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.filterwarnings("ignore:StreamingHttpResponse must consume"),  # of Django's static files
]

LIVE = "document.documentElement.dataset.drefStatus === 'connected'"
STALE = "document.documentElement.dataset.drefStatus === 'stale'"
BODY = """{% dref job field="done" id="done" %} {% dref_flag "later" id="later" %}new{% enddref_flag %}
{% dref_chart sales window="1h" %} {% dref_block changed %}<p id="text">{{ text }}</p>{% enddref_block %}"""
ADD_FRAGMENT = """new Promise((done) => {
  const request = Object.assign(new XMLHttpRequest(), { responseType: "document" });
  request.onload = () => done(document.body.append(...request.response.body.childNodes));
  request.open("GET", "/fragment/");
  request.send();
})"""


@pytest.fixture
def now(monkeypatch):
    """The time by which rights are signed and checked."""
    now = [1_800_000_000]
    monkeypatch.setattr("django.core.signing.time", type("time", (), {"time": lambda: now[0]}))
    return now


@pytest.fixture
def site():
    with isolate(), serving(DREF_LIVE={"RECHECK": 0.1}) as site, override_settings(DREF_POLICY=AsRendered):
        site.context = {"job": DRef("job", {"done": 0}), "sales": Series("sales"), "changed": Counter("changed")}
        yield site


def fragment(request):
    if request.path == "/fragment/":
        return HttpResponse(engines["django"].from_string('{% load dref %}{% dref "n" id="n" %}').render({}, request))
    return None


def test_each_tag_renews_its_right_through_the_view_that_rendered_it(site, chrome, now):
    site.body, site.before = BODY, fragment
    with chrome.page() as page:
        page.open(site.address)
        page.wait_for(LIVE)
        page.evaluate(ADD_FRAGMENT)
        Counter("n").set(1)
        page.wait_for_text("#n", "1")
        now[0] += AsRendered.max_age + 1
        wait_until(lambda: "/fragment/" in site.refreshes, "the page to ask for new rights", PATIENCE)
        page.wait_for(LIVE)
        site.context["job"].set({"done": 2})
        site.context["text"] = "second"
        site.context["changed"].increment()
        Counter("n").set(3)
        Flag("later").roll_out(percent=100)
        for selector, text in (("#done", "2"), ("#text", "second"), ("#n", "3")):
            page.wait_for_text(selector, text)
        page.wait_for("!later.hidden")


def test_page_stays_stale_when_its_view_refuses(site, chrome, now):
    site.body = '{% dref changed id="n" %}'
    with chrome.page() as page:
        page.open(site.address)
        page.wait_for(LIVE)
        site.before = lambda request: HttpResponseForbidden()
        now[0] += AsRendered.max_age + 1
        page.wait_for(STALE)
        site.context["changed"].increment()
        wait_until(lambda: len(site.refreshes) > 1, "the page to ask again", PATIENCE)
        assert page.evaluate("[n.textContent, n.dataset.drefStale]") == ["0", "forbidden"]


def test_console_says_why_a_page_gets_no_connection(site, chrome):
    site.body = "{% dref changed %}"
    with override_settings(DREF_LIVE={"URL": "/no/route/"}), chrome.page() as page:
        page.call("Page.addScriptToEvaluateOnNewDocument", source="console.warn = (text) => (window.warned = text)")
        page.open(site.address)
        page.wait_for("window.warned?.includes('get_asgi_application')")


paths = []


def record_paths(get_response):
    return lambda request: paths.append(request.path) or get_response(request)


def test_websocket_of_a_page_with_tokens_skips_the_middleware(site, chrome):
    site.body = BODY
    paths.clear()
    with override_settings(MIDDLEWARE=[f"{__name__}.record_paths"]), chrome.page() as page:
        page.open(site.address)
        page.wait_for(LIVE)
        assert "/dref/ws/" not in paths
        site.body = BODY + '<dref-value name="without-token"></dref-value>'
        page.open(site.address)
        wait_until(lambda: "/dref/ws/" in paths, "the handshake to pass the middleware", PATIENCE)
