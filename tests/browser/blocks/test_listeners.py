"""A button in a block keeps its own listener, and never gets that of its neighbour."""

# ruff: noqa: F811 -- fixtures are imported

import pytest

from tests.browser.blocks.libraries import desk  # noqa: F401
from tests.browser.blocks.refreshing import STEP, block, refresh
from tests.browser.blocks.skipped_time import CLOCK, LATER
from tests.browser.blocks.visits import pytestmark, site, visit  # noqa: F401

LISTENERS = """<dialog id="spinner">Please wait</dialog><script>
for (const each of document.querySelectorAll("button")) {
  const label = each.textContent;
  each.addEventListener("click", () => (window.heard = label));
}
const clickAll = (row) => [...row.querySelectorAll("button")]
  .map((each) => (heard = "-", each.click(), heard)).join(" ");
</script>"""


def button(label, attributes=""):
    return f"<button type='button' {attributes}>{label}</button> "


START = button("Start", "class='btn btn-success power' data-url='/1/start/'")
STOP = button("Stop", "class='btn btn-danger power' data-url='/1/stop/'")
DELETE = button("Delete", "class='btn btn-danger' data-url='/1/delete/'")
EDIT = button("Edit")
ICON = button("<svg><path d='%s'/></svg>", "data-id='1'")


def switches(attributes):
    """Two switches that both change, so that each gets the label of the other."""
    before = button("On", attributes.format(1, "on")) + button("Off", attributes.format(2, "off"))
    after = button("Off", attributes.format(1, "off")) + button("On", attributes.format(2, "on"))
    return before, after, "On Off"


def seats(*states):
    return "".join(button(number, f"class='seat {state}'") for number, state in enumerate(states))


def latest(template):
    """A list of two items. A new one pushes out the oldest, and is served by its listener."""
    return "".join(map(template.format, "ba")), "".join(map(template.format, "cb"))


def tables(*states):
    return "".join(button(f"T{number}:{state}") for number, state in enumerate(states))


def plans(current):
    return "".join(button("Current" if plan == current else "Choose") for plan in range(3))


def jobs(*labels, status=False):
    """Cards without ids, whose buttons don't name their job."""
    texts = [f"Job {number} {label if status else ''}" for number, label in enumerate(labels)]
    return "".join(f"<div class='job'>{text} {button(label)}</div>" for text, label in zip(texts, labels, strict=True))


def poll(**votes):
    return "".join(f"<div class='option'>{button(name)}<span>{count}</span></div>" for name, count in votes.items())


def menu(*entries):
    return "<ul>" + "".join(f"<li>{entry}</li>" for entry in entries) + "</ul>"


# The HTML before and after, and whose listener each button then runs.
CHANGES = {
    "dropped": (DELETE + EDIT, EDIT, "Edit"),
    "added": (DELETE, EDIT + DELETE, "- Delete"),
    "dropped from a menu": (menu(DELETE, EDIT), menu(EDIT), "Edit"),
    "dropped with its cell": (f"{DELETE}<td>{EDIT}", EDIT, "Edit"),
    "dropped with its group": (f"<p>{START}{DELETE}<p>Or {EDIT}", f"<p>Or {EDIT}", "Edit"),
    "dropped before a toggle": (DELETE + START, STOP, "-"),
    "dropped after a toggle": (START + DELETE, STOP, "Start"),
    "added after a toggle": (START, STOP + DELETE, "Start -"),
    "dropped after a plain toggle": (button("Start") + EDIT, button("Stop"), "Start"),
    "added after a plain toggle": (button("Start"), button("Stop") + EDIT, "Start -"),
    "toggle": (button("Follow") + EDIT, button("Mute") + EDIT, "Follow Edit"),
    "switches with ids": switches("data-id='{}'"),
    "switches with URLs": switches("data-url='/{}/{}/'"),
    "switches with other data": switches("data-lamp='{}'"),
    "switches with classes": switches("class='lamp{}'"),
    "switches with their state in data": switches("data-lamp='{}' data-state='{}'"),
    "numbers that swap classes": (seats("free", "taken", "free"), seats("taken", "free", "free"), "0 1 2"),
    "numbers that pass on a state": (tables("busy", "paid"), tables("paid", "free"), "T0:busy T1:paid"),
    "twins that pass on a state": (plans(1), plans(0), "Choose Current Choose"),
    "toggle whose classes go to a new neighbour": (
        button("Follow", "class='rounded text-white'"),
        button("Following", "class='border'") + button("Message", "class='rounded text-white'"),
        "Follow -",
    ),
    "card added after a toggle": (jobs("Start", "Stop"), jobs("Stop", "Stop", "Start"), "Start Stop -"),
    "card dropped after a toggle": (jobs("Start", "Pause", "Stop"), jobs("Stop", "Pause"), "Start Pause"),
    "card added after a toggle and its status": (
        jobs("Start", "Stop", status=True),
        jobs("Stop", "Stop", "Start", status=True),
        "Start Stop -",
    ),
    "card added with the old count of another": (poll(Tea=3, Gin=1), poll(Tea=3, Gin=2, Rum=1), "Tea Gin -"),
    "part added before one whose text changes": (
        f"<div class='head'>1 job {DELETE}{EDIT}</div>",
        f"<div class='alert'>Saved {button('Close')}</div><div class='head'>2 jobs {EDIT}</div>",
        "- Edit",
    ),
    "actions for items of different kinds": (
        button("Ban", "data-user-id='1'") + button("Like", "data-post-id='2'"),
        button("Like", "data-post-id='2'") + button("Join", "data-group-id='3'"),
        "Like -",
    ),
    "votes that swap a class": (
        button("Upvoted", "class='btn selected'") + button("Downvote", "class='btn'"),
        button("Upvote", "class='btn'") + button("Downvoted", "class='btn selected'"),
        "Upvoted Downvote",
    ),
    "amounts that slide": (
        button(10, "data-amount='10'") + button(20, "data-amount='20'"),
        button(20, "data-amount='20'") + button(30, "data-amount='30'"),
        "20 10",
    ),
    "items with slugs": (*latest(button("{0}", "data-slug='{0}'")), "a b"),
    "items with UUIDs": (*latest(button("{0}", "data-url='/{0}81d4fae-7dec-11d0-a765-00a0c91e6bf6/'")), "a b"),
    "items with dates": (
        button("Mon", "data-date='2026-01-05'") + button("Tue", "data-date='2026-01-06'"),
        button("Tue", "data-date='2026-01-06'") + button("Wed", "data-date='2026-01-07'"),
        "Tue Mon",
    ),
    "pictures": (*latest(button("{0}", "data-url='/media/{0}.jpg'")), "a b"),
    "items with one label": (*latest(button("Add", "data-url='/add/{}/'")), "Add Add"),
}


def test_server_changes_the_buttons_of_a_row(desk, visit):
    desk.context["cells"] = [before for before, _, _ in CHANGES.values()]
    rows = "<table>{% for cell in cells %}<tr id='row{{ forloop.counter }}'><td>{{ cell|safe }}{% endfor %}</table>"
    page = visit(STEP + block(rows) + LISTENERS)
    refresh(desk, page, cells=[after for _, after, _ in CHANGES.values()])
    heard = page.evaluate("[...document.querySelectorAll('tr')].map(clickAll)")
    assert dict(zip(CHANGES, heard, strict=True)) == {name: change[2] for name, change in CHANGES.items()}


@pytest.mark.parametrize(
    ("before", "after", "listeners"),
    [
        (START + DELETE, STOP + DELETE, "- Delete"),
        (DELETE + START, DELETE.replace("delete/", "delete/?running") + STOP, "Delete -"),
        (button("Start", "data-id='1'") + DELETE, DELETE + button("Undo", "data-id='1'"), "Delete -"),
        (ICON % "M0 0h9" + DELETE, DELETE + ICON % "M0 0v9", "Delete -"),
    ],
    ids=["neighbour follows", "neighbour changes its URL", "new button has the same id", "new icon has the same id"],
)
def test_button_is_replaced_behind_a_spinner(desk, visit, before, after, listeners):
    desk.context["cell"] = before
    page = visit(CLOCK + STEP + block("<table><tr id='row1'><td>{{ cell|safe }}</table>") + LISTENERS)
    page.click(".power, [data-id]")
    page.evaluate(f"spinner.showModal(); {LATER}")
    refresh(desk, page, cell=after)
    assert page.evaluate("spinner.close(); clickAll(row1)") == listeners


def test_clicked_toggle_stays_when_its_only_neighbour_goes_and_comes(desk, visit):
    stopped = button("Start", "class='power'") + DELETE
    desk.context["buttons"] = stopped
    page = visit(STEP + block("<div id='row1'>{{ buttons|safe }}</div>") + LISTENERS)
    for buttons, listeners in [(button("Stop", "class='power'"), "Start"), (stopped, "Start -")]:
        page.click(".power")
        refresh(desk, page, buttons=buttons)
        assert page.evaluate("[document.activeElement.className, clickAll(row1)]") == ["power", listeners]


@pytest.mark.parametrize(
    ("before", "after", "listeners"),
    [
        (f"<div>{EDIT}</div>", f"<div>Saved</div><div>{EDIT}</div>", "Edit"),
        (button("Ann", "class='lead'") + button("Bob"), button("Bob", "class='lead'") + button("Ann"), "Bob Ann"),
        switches("data-id='{}'"),
        (
            button(1, "class='up'") + button(2, "class='down'"),
            button(2, "class='up'") + button(3, "class='down'"),
            "1 2",
        ),
    ],
    ids=["message comes", "ranks change", "switches", "votes"],
)
def test_block_is_directly_around_the_buttons(desk, visit, before, after, listeners):
    desk.context["buttons"] = before
    page = visit(STEP + "<div id='row1'>" + block("{{ buttons|safe }}") + "</div>" + LISTENERS)
    refresh(desk, page, buttons=after)
    assert page.evaluate("clickAll(row1)") == listeners
