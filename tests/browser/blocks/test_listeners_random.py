"""Random rows of buttons, links and forms with listeners of their own: a click runs the listener of what was clicked.

`DREF_TEST_ENTRY_SEEDS="2 3 4"` tries other seeds, with a page of 100 blocks for each.
"""

# ruff: noqa: F811 -- fixtures are imported

import json
import random

import pytest

from tests.browser.blocks.libraries import desk  # noqa: F401
from tests.browser.blocks.random_layouts import BLOCKS, LISTS, SEEDS
from tests.browser.blocks.refreshing import STEP, block, refresh
from tests.browser.blocks.skipped_time import CLOCK, LATER
from tests.browser.blocks.visits import pytestmark, site, visit  # noqa: F401

NAMES = ["power", "delete", "edit", "copy", "share"]
# Only the test reads the attribute `does`, which is in {marks}.
ACTIONS = {
    "label": "<button {marks}>{label}</button>",
    "icon": "<button {marks}><i class='icon-{label}'></i></button>",
    "data-id": "<button {marks} data-id='{pk}'>{label}</button>",
    "data-url": "<button {marks} data-url='/{pk}/{label}/'>{label}</button>",
    "version": "<button {marks} data-url='/{pk}/{label}/?v={version}'>{label}</button>",
    "input": "<input type='button' {marks} value='{label}'>",
    "link": "<a {marks} href='/{pk}/{label}/'>{label}</a>",
    "form": "<form {marks} action='/{pk}/{label}/'><button {marks}>{label}</button></form>",
    "hidden key": "<form {marks}><input type=hidden name=it value='{pk}.{version}'>"
    "<button {marks}>{label}</button></form>",
    "field": "<form {marks} action='/{pk}/{label}/'><input name='why'><button {marks}>{label}</button></form>",
}
WRAPPERS = ["{}", "{}", "<span>{}</span>", "<div class='entry'> {} </div>", "<li>{}</li>"]
VISITOR = """<dialog id="spinner">Please wait</dialog><script>
const actionsIn = (name) => [...document.querySelectorAll(`#${name} [does]`)];
const nameOf = (action) => `${action.getAttribute("does")} ${action.localName}`;
const eventOf = (action) => (action.matches("form") ? "submit" : "click");
const bound = new WeakSet();
let heard;

/** Uses each action, and returns whose listener has run. Then it gives a listener to those that have none. */
const useAll = (name) => Object.fromEntries(actionsIn(name).map((action) => {
  const own = nameOf(action);
  heard = null;
  action.dispatchEvent(new Event(eventOf(action)));
  if (!bound.has(action)) action.addEventListener(eventOf(action), () => (heard = own));
  bound.add(action);
  return [own, heard];
}));

/** The names of the blocks that don't show the server's HTML. */
const differing = (contents) => Object.keys(contents).filter((name) => {
  const shown = document.getElementById(name).cloneNode(true);
  for (const node of [...shown.childNodes]) if (node.nodeName.match(/comment|SCRIPT/)) node.remove();
  return !shown.isEqualNode(Object.assign(shown.cloneNode(), { innerHTML: contents[name] }));
});

function start(name, does) {
  const button = actionsIn(name).findLast((each) => each.getAttribute("does") === does);
  button.focus();
  button.dispatchEvent(new Event("click"));
  spinner.open = true;
}
</script>"""


class Row:
    def __init__(self, pk, generator):
        self.pk = pk
        self.random = generator
        self.names = generator.sample(NAMES, generator.randint(2, 4))
        self.is_running = False
        self.has_badge = False
        self.version = 0

    def change(self):
        kind = self.random.choice(["drop", "drop", "add", "advance", "shuffle", "toggle", "badge", "nothing"])
        absent = [name for name in NAMES if name not in self.names]
        self.version += kind != "nothing"
        self.is_running ^= kind == "toggle"
        self.has_badge ^= kind == "badge" and len(self.names) > 1
        if kind == "drop" and len(self.names) > 1:
            self.names.remove(self.random.choice(self.names))
        if kind == "add" and absent:
            self.names.insert(self.random.randint(0, len(self.names)), absent[0])
        if kind == "advance" and absent and len(self.names) > 1:
            self.names = [*self.names[1:], absent[0]]
        if kind == "shuffle":
            self.random.shuffle(self.names)


class Toolbars:
    """A block whose rows have several actions. Without a `tag`, the block is directly around those of one row."""

    def __init__(self, seed, number):
        self.random = random.Random(f"{seed}/{number}")
        pick = self.random.choice
        self.name = f"block{number}"
        kinds = self.random.sample(list(ACTIONS), pick([1, 1, 2]))
        self.kinds = {name: pick(kinds) for name in NAMES}
        self.classes = pick(["", "btn", "{}", "btn {}"])
        self.wrapper = pick(WRAPPERS)
        self.separator = pick(["", " ", " | ", "<br>"])
        self.tag = pick([*LISTS, None])
        # Several rows need ids, as the manual says.
        size = pick([1, 3]) if self.tag else 1
        self.has_ids = size > 1 or pick([True, False])
        self.rows = [Row(pk, self.random) for pk in range(size)]

    def change(self):
        if self.random.random() < 0.3:
            self.random.shuffle(self.rows)
        for row in self.rows:
            row.change()

    def choose(self):
        row = self.random.choice(self.rows)
        return f"{row.pk}/{self.random.choice(row.names)}"

    def action(self, row, name):
        label = ("start", "stop")[row.is_running] if name == "power" else name
        marks = f"does='{row.pk}/{name}' class='{self.classes.format(name)}'"
        html = ACTIONS[self.kinds[name]].format(marks=marks, label=label, pk=row.pk, version=row.version)
        return self.wrapper.format(html)

    def row(self, row):
        badges = ["<span>new</span>"] * row.has_badge
        html = self.separator.join(badges + [self.action(row, name) for name in row.names])
        if "<li>" in self.wrapper:
            html = f"<ul>{html}</ul>"
        if not self.tag:
            return html
        cell = "<td>" if self.tag == "tr" else ""
        row_id = f"id='{self.name}-{row.pk}'" if self.has_ids else ""
        return f"<{self.tag} {row_id}>{cell}<b>{row.pk}</b>{html}</{self.tag}>"

    def content(self):
        return "\n".join(map(self.row, self.rows)).join(LISTS.get(self.tag, ("", "")))

    def template(self):
        return f"<section id='{self.name}'>" + block("{{ " + self.name + ".content|safe }}") + "</section>"


@pytest.mark.parametrize("seed", SEEDS)
def test_listeners_stay_with_their_actions(desk, visit, seed):
    blocks = [Toolbars(seed, number) for number in range(BLOCKS)]
    desk.context |= {each.name: each for each in blocks}
    page = visit(CLOCK + STEP + VISITOR + "".join(each.template() for each in blocks))
    use_all = f"{json.dumps([each.name for each in blocks])}.map(useAll)"
    before = page.evaluate(use_all)
    problems = []
    for has_spinner in (False, True, False, True):
        started = {each.name: each.choose() for each in blocks if has_spinner}
        page.evaluate(f"for (const each of Object.entries({json.dumps(started)})) start(...each); {LATER}")
        contents = [each.content() for each in blocks]
        for each in blocks:
            each.change()
        refresh(desk, page)
        page.evaluate("spinner.open = false; document.activeElement.blur()")
        after = page.evaluate(use_all)
        for each, content, old, new in zip(blocks, contents, before, after, strict=True):
            chosen = started.get(each.name)
            for action, listener in new.items():
                # Behind a spinner, the chosen action may be replaced, and so may a row without an id.
                may_be_replaced = chosen and (action.startswith(chosen) or not each.has_ids)
                if listener != action and (listener or (action in old and not may_be_replaced)):
                    problems.append(f"{action} runs {listener}, after {chosen}:\n{content}\n{each.content()}")
        assert page.evaluate(f"differing({json.dumps({each.name: each.content() for each in blocks})})") == []
        before = after
    assert not problems, "\n\n".join(problems)
