"""Pages under `AsRendered`: every kind of tag is live, renews its right through its view, or goes stale."""

# ruff: noqa: F811 -- the fixtures are imported

import pytest
from django.http import HttpResponse, HttpResponseForbidden
from django.template import engines
from django.test import override_settings

from dref_django import Counter, DRef, Flag, Series
from dref_django.live.policy import AsRendered
from dref_django.testing import isolate
from tests.browser.site import AllButSecrets, serving
from tests.browser.tags.signing_clock import HOUR, now  # noqa: F401
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.django_db(transaction=True)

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
        now[0] += HOUR + 1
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
        now[0] += HOUR + 1
        page.wait_for(STALE)
        site.context["changed"].increment()
        wait_until(lambda: len(site.refreshes) > 1, "the page to ask again", PATIENCE)
        assert page.evaluate("[n.textContent, n.dataset.drefStale]") == ["0", "forbidden"]


def test_page_renews_from_its_first_address_after_a_script_has_changed_it(site, chrome, now):
    site.body = '{% dref changed id="n" %}'
    site.before = lambda request: HttpResponse("<!doctype html>") if request.path == "/dialog/" else None
    with chrome.page() as page:
        page.open(site.address + "secret/")
        page.wait_for(LIVE)
        assert page.evaluate("n.dataset.view ?? null") is None
        page.evaluate("history.pushState(null, '', '/dialog/')")
        now[0] += HOUR + 1
        wait_until(lambda: "/secret/" in site.refreshes, "the page to ask for new tokens", PATIENCE)
        site.context["changed"].increment()
        page.wait_for_text("#n", "1")


def test_personal_token_is_renewed_before_it_expires(site, chrome, now, monkeypatch):
    monkeypatch.setattr("dref_django.tags.tokens.watch_tokens.personal_renewal", lambda: 0.3)
    site.body = '{% dref changed id="n" %}'
    site.before = lambda request: request.session.update({"cart": 1})
    with chrome.page() as page:
        page.open(site.address)
        page.wait_for(LIVE)
        page.evaluate("denials = 0; document.addEventListener('dref:error', () => denials++)")
        for _ in range(3):  # the first token lasts two seconds
            now[0] += 1
            goal = len(site.refreshes) + 2
            wait_until(lambda: len(site.refreshes) >= goal, "a renewal", PATIENCE)  # noqa: B023
        assert page.evaluate("denials") == 0
        site.before = lambda request: HttpResponseForbidden()
        now[0] += 3
        page.wait_for(STALE)


def test_view_that_has_dropped_a_value_is_not_asked_again_before_the_next_renewal(site, chrome):
    site.body = "{% dref changed %}"
    renew_twice = """(async () => {
      const { renew } = await import("/static/dref_django/dref-rights.js");
      const rights = new Map([["gone", { right: "s:r600:time:signature", view: "/list/" }]]);
      for (const _ of [1, 2]) await renew(["gone"], rights, "|");
    })()"""
    with chrome.page() as page:
        page.open(site.address)
        page.evaluate(renew_twice)
        assert site.refreshes == ["/list/"]


def open_by_post(page, site):
    """Leaves the page on the response to a POST. It collects its warnings in `warned`."""
    page.call("Page.addScriptToEvaluateOnNewDocument", source="warned = ''; console.warn = (text) => (warned += text)")
    site.body = "{% if request.POST %}" + site.body + "{% else %}<form method=post action=/>{% csrf_token %}{% endif %}"
    page.open(site.address + "form/")
    page.evaluate("document.forms[0].submit()")
    page.wait_for(LIVE)


def test_response_to_a_post_renews_only_the_tokens_of_other_views(site, chrome, now):
    site.body = '{% dref changed id="own" %}'
    site.before = fragment
    with chrome.page() as page:
        open_by_post(page, site)
        page.evaluate(ADD_FRAGMENT)
        now[0] += HOUR + 1
        wait_until(lambda: "/fragment/" in site.refreshes, "the page to ask for new tokens", PATIENCE)
        assert set(site.refreshes) == {"/fragment/"}
        page.wait_for("warned.includes('response to a POST') && own.dataset.drefStale === 'forbidden'")


@pytest.mark.parametrize("path", ["/", "/fragment/"], ids=["same URL", "rendered without the request"])
@pytest.mark.parametrize("option", ["", 'url="/"'])
def test_block_loaded_into_the_response_to_a_post_requests_it_only_by_url(site, chrome, path, option):
    source = f"{{% load dref %}}<div>{{% dref_block 'n' {option} %}}<p id=n>{{{{ n }}}}</p>{{% enddref_block %}}</div>"
    template = engines["django"].from_string(source)
    site.body = "{% dref changed %}"
    with override_settings(DREF_POLICY=AllButSecrets), chrome.page() as page:
        open_by_post(page, site)
        counter = Counter("n")
        site.before = lambda request: HttpResponse(template.render({"n": counter}, request if path == "/" else None))
        page.evaluate(ADD_FRAGMENT.replace("/fragment/", path))
        counter.set(7)
        if option:
            page.wait_for_text("#n", "7")
        else:
            page.wait_for("n.dataset.drefStale === 'posted'")
            assert not site.refreshes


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
