"""An overlay that waits for a refresh gets it, and a confirmation that looks similar still keeps its item."""

# ruff: noqa: F811 -- fixtures are imported

import pytest

from tests.browser.blocks.libraries import desk  # noqa: F401
from tests.browser.blocks.refreshing import HELD, STEP, block, refresh
from tests.browser.blocks.skipped_time import CLOCK, LATER
from tests.browser.blocks.visits import LIVE, pytestmark, site, visit  # noqa: F401

START = "<button data-url='/start/'>Start</button>"
FORM = "<form action='/delete/{{ n }}/'><input type='hidden' id='pk' value='{{ n }}'>"
FORM += "<button type='button'></button></form>"
ITEMS = {
    "form": f"<div id='next'>{FORM}</div>",
    "form with an id": FORM.replace("<form", "<form id='next'"),
    "card": "<div><div data-id='{{ n }}'><button></button></div></div>",
    "card with an id": "<div id='next' data-id='{{ n }}'><button></button></div>",
    "one of several cards": "<div class='card'><button data-id='{{ n }}'></button></div><div class='card'></div>",
    "row": "<ul><li><b id='label'>{{ n }}</b><button name='pk' value='{{ n }}'></button></li></ul>",
}
CHOICES = {
    "div": "<div style='cursor: pointer'>Yes</div>",
    "field": "<input>",
    "frame": "<iframe></iframe>",
    "component": "<x-yes><template shadowrootmode='open'><button>Yes</button></template></x-yes>",
}


def overlay(content="Please wait"):
    """A click opens it, and `chosen` is then the button and what stands around it in the block."""
    return f"""{CLOCK}<div id="wait" hidden style="position: fixed; inset: 0">{content}</div><script>
        document.querySelector("main button").onclick = (event) => {{
          window.chosen = event.composedPath().filter((each) => each.matches?.("main *"));
          wait.hidden = false;
        }};
        </script>"""


def click_in(visit, content, beside):
    page = visit(f"{STEP}<main>{block(content)}</main>{beside}")
    page.click("main button")
    return page


@pytest.mark.parametrize("content", ["Please wait", "<progress></progress><button>Close</button>"])
def test_row_whose_button_the_server_withdraws_is_updated_behind_an_overlay(desk, visit, content):
    row = "<ul><li id='job7'><b>{{ text }}</b>{% if text == 'first' %}" + START + "{% endif %}</li></ul>"
    page = click_in(visit, row, overlay(content))
    refresh(desk, page, text="done")
    assert page.evaluate(f"[job7.textContent, {HELD}]") == ["done", []]


@pytest.mark.parametrize("row_id", ["id='job7'", ""], ids=["id", "no id"])
def test_page_behind_a_spinner_gets_its_answer_when_another_button_follows(desk, visit, row_id):
    row = f"<ul><li {row_id}>" + "<b>{{ text }}</b><button data-url='/{{ text }}/'></button></li></ul>"
    # As SweetAlert2 does, the script also marks the rest of the page, which has links.
    script = """<nav><a href="/">Home</a></nav><script>
        addEventListener("click", () => (document.querySelector("nav").ariaHidden = true));
        const isDone = () => document.querySelector("b").textContent === "done";
        document.addEventListener("dref:refresh", () => (wait.hidden ||= isDone()));
        </script>"""
    page = click_in(visit, row, overlay() + script)
    refresh(desk, page, text="done")
    page.evaluate(LATER)
    page.wait_for(f"wait.hidden && {LIVE}")
    assert page.evaluate("[chosen[0].isConnected, chosen[0].dataset.url]") == [False, "/first/"]


def test_button_keeps_its_listener_for_the_next_item_after_a_short_spinner(desk, visit):
    desk.context["n"] = 1
    page = click_in(visit, ITEMS["form"], overlay())
    refresh(desk, page, n=2)
    page.evaluate("wait.hidden = true")
    page.wait_for("pk.value === '2'")
    assert page.evaluate("chosen.every((each) => each.isConnected)")


@pytest.mark.parametrize("item", ITEMS)
def test_nothing_that_a_slow_confirmation_remembers_becomes_another_item(desk, visit, item):
    desk.context["n"] = 111
    page = click_in(visit, ITEMS[item], overlay("Loading"))
    page.evaluate(f"{LATER}; chosen = chosen.filter((each) => each.matches('button, form, li, .card, [data-id]'))")
    ids = page.evaluate("chosen.map((each) => each.id)")
    refresh(desk, page, n=222)
    assert "222" in page.evaluate("document.querySelector('main').innerHTML")
    assert page.evaluate("chosen.filter((each) => each.isConnected || each.outerHTML.includes('222')).length") == 0
    assert page.evaluate("chosen.map((each) => each.id)") == ids


def test_button_that_says_it_is_expanded_is_held_behind_a_slow_confirmation(desk, visit):
    desk.context["n"] = 1
    page = click_in(visit, ITEMS["form"], overlay("Loading"))
    page.evaluate(f"{LATER}; chosen[0].ariaExpanded = true")
    refresh(desk, page, n=2)
    assert page.evaluate(f"[chosen[0].form.getAttribute('action'), {HELD}]") == ["/delete/1/", ["next"]]


@pytest.mark.parametrize("choice", CHOICES)
def test_confirmation_without_plain_buttons_can_still_send_its_form(desk, visit, choice):
    desk.context["n"] = 1
    page = click_in(visit, ITEMS["form"], overlay(CHOICES[choice]))
    page.evaluate(LATER)
    refresh(desk, page, n=2)
    assert page.evaluate(f"[chosen[0].form.isConnected, pk.value, {HELD}]") == [True, "1", ["next"]]


@pytest.mark.parametrize(
    "content",
    [
        "<div id='next'><form action='/{{ n }}/'>{% if n == 1 %}<button type=button></button>{% endif %}</form></div>",
        "<ul id='next'>{% if n == 1 %}<li><form action='/1/'><button type='button'></button></form>{% endif %}</ul>",
    ],
    ids=["next item has no button", "last row leaves"],
)
def test_confirmation_can_still_send_its_form_when_no_other_button_follows(desk, visit, content):
    desk.context["n"] = 1
    page = click_in(visit, content, overlay("<button>Yes</button>"))
    refresh(desk, page, n=2)
    assert page.evaluate("[chosen[1].isConnected, chosen[1].getAttribute('action')]") == [True, "/1/"]


def test_confirmation_keeps_its_item_in_the_first_frame_of_fading_in(desk, visit):
    desk.context["n"] = 1
    # The delay makes that frame last.
    fade = "<style>#wait { transition: opacity 1s 3600s; @starting-style { opacity: 0 } }</style>"
    page = click_in(visit, ITEMS["form"], overlay("<button>Yes</button>") + fade)
    refresh(desk, page, n=2)
    assert page.evaluate("[getComputedStyle(wait).opacity, chosen[1].getAttribute('action')]") == ["0", "/delete/1/"]
