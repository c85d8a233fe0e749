"""Blocks without arguments, and `every=`, in a real browser."""

# ruff: noqa: F811 -- fixtures are imported

import pytest
from django.http import HttpResponse

from tests.browser.blocks.clock import advance, stop_clock
from tests.browser.blocks.visits import LIVE, PLAIN, STALE, change, pytestmark, site, visit  # noqa: F401

BARE = "{% dref_block %}<p id='timed'>{{ text }}</p>{% enddref_block %}"
HIDE = "Object.defineProperty(document, 'hidden', { value: true, configurable: true })"
TELL = "document.dispatchEvent(new Event('visibilitychange'))"


def timed(arguments):
    return BARE.replace("dref_block", f"dref_block {arguments}", 1)


@pytest.fixture
def open_page(site, chrome):
    with chrome.page() as page:

        def opened(body):
            site.body = body
            stop_clock(page)
            page.open(site.address)
            page.wait_for(f"""{LIVE} && document.body.innerHTML.includes('"due":')""")
            advance(page, 0)
            site.context["text"] = "second"
            return page

        yield opened


def keep_moving_over(page, selector):
    """The page sees one real movement as if it had always just happened."""
    page.evaluate("void (performance.now = () => 0)")
    box = page.evaluate(f"document.querySelector('{selector}').getBoundingClientRect().toJSON()")
    page.call("Input.dispatchMouseEvent", type="mouseMoved", x=box["x"] + 2, y=box["y"] + 2)


@pytest.mark.parametrize(("arguments", "interval"), [("", 5), ("every='2m'", 120), ("changed every=60", 60)])
def test_block_is_refreshed_once_per_interval(open_page, arguments, interval):
    page = open_page(timed(arguments))
    for _ in range(2):
        assert advance(page, interval - 0.5) == 0
        assert advance(page, 0.5) == 1
    assert (page.text("#timed"), page.text("dref-status")) == ("second", "live")
    assert not page.complaints


def test_change_of_a_ref_does_not_wait_for_the_interval(site, open_page):
    page = open_page(timed("changed every=60"))
    advance(page, 50)
    change(site)
    page.wait_for_text("#timed", "second")
    assert advance(page, 50) == 0


def test_timer_goes_on_when_the_refs_cannot_be_watched(site, visit):
    page = visit(timed("'secret' every=1"), until=STALE)
    site.context["text"] = "second"
    page.wait_for_text("#timed", "second")


def test_nested_blocks_share_one_request(open_page):
    page = open_page("{% dref_block %}<div>" + BARE + "</div>{% enddref_block %}")
    assert [advance(page, seconds) for seconds in (5, 1, 4)] == [1, 0, 1]


def test_hidden_tab_sends_nothing_and_catches_up(open_page):
    page = open_page(BARE)
    page.evaluate(f"{HIDE}; {TELL}")
    assert advance(page, 8 * 3600) == 0
    page.evaluate(f"delete document.hidden; {TELL}")
    page.wait_for_text("#timed", "second")


def test_clock_that_is_changed_to_the_past_does_not_stop_the_timer(open_page):
    page = open_page(BARE)
    assert [advance(page, seconds) for seconds in (-3600, 1, 4)] == [1, 0, 1]


def test_failing_view_is_asked_less_often_and_the_status_has_the_time_of_the_content(site, open_page):
    page = open_page(BARE)
    loaded = page.evaluate("now")
    page.evaluate("void (performance.now = () => 0)")  # the pause also grows with the duration of a request
    site.before = lambda request: HttpResponse(status=404)
    for pause in (5, 6, 7, 9, 13, 21, 35, 35):
        assert (advance(page, pause - 0.5), advance(page, 0.5)) == (0, 1)
    page.wait_for(STALE)
    assert page.evaluate("import('/static/dref_django/dref.js').then(({ status }) => status.since)") == loaded

    site.before = lambda request: None
    page.evaluate("dispatchEvent(new Event('online'))")
    page.wait_for(f"timed.textContent === 'second' && {LIVE}")


def test_block_waits_for_a_moving_pointer_but_only_for_ten_seconds(open_page):
    page = open_page(BARE)
    keep_moving_over(page, "#timed")
    assert [advance(page, seconds) for seconds in (5, 9.5, 0.5)] == [0, 0, 1]
    assert page.text("#timed") == "second"


def test_pointer_at_rest_or_elsewhere_holds_nothing(open_page):
    page = open_page(BARE + "<h1>Elsewhere</h1>")
    keep_moving_over(page, "h1")
    assert advance(page, 5) == 1
    keep_moving_over(page, "#timed")
    page.evaluate("void (performance.now = () => 1e9)")
    assert advance(page, 5) == 1


def test_block_on_refs_does_not_wait_with_a_timed_one(site, open_page):
    page = open_page(BARE + PLAIN)
    keep_moving_over(page, "#timed")
    advance(page, 5)
    change(site)
    page.wait_for_text("#text", "second")
    assert page.text("#timed") == "first"


def test_shared_block_does_not_get_the_same_rendering_again(site, visit, monkeypatch):
    monkeypatch.setattr("dref_django.live.shared_renders.KEEP", 3600)
    page = visit(timed("every=1 shared=True"))
    for text in ("second", "third"):
        site.context["text"] = text
        page.wait_for_text("#timed", text)
    assert page.evaluate("frames_") == []


def test_response_to_a_post_is_not_refreshed_but_the_next_boosted_page_is(site, open_page):
    site.policy = ""
    page = open_page(BARE + "<form method='post'>{% csrf_token %}</form>")
    page.evaluate("document.forms[0].submit()")
    page.wait_for(f"timed.textContent === 'second' && {LIVE}")
    assert advance(page, 5) == 0
    page.wait_for(STALE)
    assert page.evaluate("timed.dataset.drefStale") is None

    page.evaluate("fetch('/').then((answer) => answer.text()).then((html) => { document.body.innerHTML = html })")
    page.wait_for(LIVE)
    assert advance(page, 5) == 1
