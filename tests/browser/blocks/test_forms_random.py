"""Random layouts, controls and changes of rows: an entry is saved to the row where it was entered, and a
button acts on the row where it was chosen.

`DREF_TEST_ENTRY_SEEDS="2 3 4"` tries other seeds, with a page of 100 blocks for each.
"""

# ruff: noqa: F811 -- fixtures are imported

import json
import random
from functools import cache

import pytest
from django import forms
from django.http import HttpResponse
from django.middleware.csrf import get_token

from tests.browser.blocks.libraries import HTMX, desk  # noqa: F401
from tests.browser.blocks.random_layouts import BLOCKS, LISTS, SEEDS
from tests.browser.blocks.visits import LIVE, change, pytestmark, site, visit  # noqa: F401

ROUNDS = 3

CHOICES = [("no", "no"), ("yes", "yes")]
FIELDS = {
    "text": forms.CharField(required=False),
    "textarea": forms.CharField(required=False, widget=forms.Textarea),
    "select": forms.ChoiceField(choices=CHOICES),
    "checkbox": forms.BooleanField(required=False),
    "file": forms.FileField(required=False),
    "radio": forms.ChoiceField(choices=CHOICES, widget=forms.RadioSelect),
}
FORM_IN_EACH_ROW = {
    "hidden key": '<form hx-post="{url}">{csrf}{key}{field}<button>Save</button></form>',
    "action": '<form hx-boost="true" method="post" action="{url}?pk={pk}">{csrf}{field}<button>Save</button></form>',
    "hx-post": '<form hx-post="{url}?pk={pk}">{csrf}{field}<button>Save</button></form>',
    "button": '<form hx-post="{url}">{csrf}{field}<button name="pk" value="{pk}">Save</button></form>',
}
ONE_FORM = {
    "formset": "{key}{field}",
    "formset with its keys apart": "{field}",
    "key in the name": "{field}",
    "queue": "{key}<span>{field}</span>",
}
NO_FORM = {
    "hx-include": '{field}<button hx-post="{url}?pk={pk}" hx-include="closest .row" {vals}>Save</button>',
    "wrapper": '<div hx-post="{url}?pk={pk}" hx-include="this" hx-trigger="save" {vals}>{field}</div>',
    "key in a link": '<a href="{url}?pk={pk}">Open</a>{field}',
}
LAYOUTS = FORM_IN_EACH_ROW | ONE_FORM | NO_FORM
ACTIONS = {
    "link": '<a class="ask" href="/delete/{pk}/">Delete</a>',
    "data-id": '<button class="ask" type="button" data-id="{pk}">Delete</button>',
    "formaction": '<button class="ask" type="button" formaction="/delete/{pk}/">Delete</button>',
    "value": '<button class="ask" type="button" name="delete" value="{pk}">Delete</button>',
    "around": '<span data-url="/delete/{pk}/"><button class="ask" type="button">Delete</button></span>',
    "form": '<form action="/delete/{pk}/"><button class="ask" type="button">Delete</button></form>',
    "hidden key": '<form><input type="hidden" name="it" value="{pk}"><input class="ask" type="button"></form>',
}
CONFIRMATIONS = {
    "buttons": "<button>Yes</button> <button>No</button>",
    "loading": "Loading",
    "fading in": "<p style='opacity: 0'><button>Yes</button></p>",
    "spinner": "<progress></progress>",
    "div buttons": "<div>Yes</div><div>No</div>",
    "div buttons with a pointer": "<div style='cursor: pointer'>Yes</div>",
    "web component": "<x-button></x-button>",
    "text field": "<input>",
}

VISITOR = """<script>
const controls = (root) => [...root.querySelectorAll("input:not([type=hidden], .ask), select, textarea")];
const rows = (name) => [...document.querySelectorAll(`#${name} .row`)];
const pkOf = (row) => Number(row.querySelector("b").textContent);
const saysYes = (each) => (each.matches("[type=checkbox], [type=radio]") ? each.checked && each.value !== "no"
  : each.value.endsWith("yes"));
const entered = (name) => rows(name).filter((row) => controls(row).some(saysYes));

function enter(name, pk) {
  const control = controls(rows(name).find((row) => pkOf(row) === pk)).at(-1);
  if (control.matches("[type=checkbox], [type=radio]")) return control.click();
  if (control.type === "file") {
    const transfer = new DataTransfer();
    transfer.items.add(new File(["content"], "yes"));
    control.files = transfer.files;
  } else {
    control.value = "yes";
  }
  control.dispatchEvent(new Event("input", { bubbles: true }));
}

function send(name) {
  for (const row of entered(name)) {
    const [button, link] = [(row.closest("form") ?? row).querySelector("button:not(.ask)"),
      row.querySelector("a:not(.ask)")];
    const headers = { "X-CSRFToken": "{{ csrf_token }}" };
    if (button) button.click();
    else if (link) htmx.ajax("POST", link.href, { source: controls(row)[0], headers });
    else htmx.trigger(row.querySelector("[hx-post]"), "save");
  }
}

const asked = {};
const askIn = (name, pk) => rows(name).find((row) => pkOf(row) === pk)?.querySelector(".ask");
const itemOf = (each) => Number(each.closest(".action").innerHTML.match(/(?:delete\\/|value="|data-id=")(\\d+)/)[1]);
const itemOfPart = (each) => (each.matches(".row") ? pkOf(each) : itemOf(each));
const answer = (name) => (asked[name] ?? []).filter((each) => each?.isConnected).map(itemOfPart);
const focusOn = (name, pk) => askIn(name, pk)?.focus();
const focused = () => (document.activeElement.matches(".ask") ? itemOf(document.activeElement) : null);

// The click is dated back, because for five seconds any dialog holds its row.
function ask(name, pk) {
  const earlier = performance.now() - 6000;
  performance.now = () => earlier;
  askIn(name, pk).click();
  delete performance.now;
}

customElements.define("x-button", class extends HTMLElement {
  connectedCallback() { this.attachShadow({ mode: "open" }).innerHTML = "<button>Yes</button>" }
});

document.addEventListener("click", (event) => {
  if (!event.target.matches(".ask")) return;
  event.preventDefault();
  // The manual's limits: a position as an id, and a card without an id that is alone or contains an id.
  const row = event.target.closest(".row:not([id*=position], div:not([id]):is(:only-of-type, :has([id])))");
  asked[event.target.closest("section").id] = [event.target, event.target.closest(".action form"), row];
  document.querySelector("dialog").open = true;
});

const look = (name) => ({
  is_confused: rows(name).some((row) => [...row.querySelectorAll(".ask")].some((each) => itemOf(each) !== pkOf(row))),
  asked: answer(name),
  rows: rows(name).map(pkOf),
  entered: entered(name).map(pkOf),
  is_held: Boolean(document.querySelector(`#${name} [data-dref-held]`)),
  has_errors: Boolean(document.querySelector(`#${name} .errorlist`)),
});
</script><dialog>Delete?</dialog>"""


@cache
def render_form(kind, prefix, auto_id, pk, says_yes, is_rejected):
    """The HTML of a row's hidden key and of its control."""
    note = says_yes if kind == "checkbox" else CHOICES[says_yes][0]
    values = {"pk": pk, "note": note}
    data = {f"{prefix}-{name}" if prefix else name: value for name, value in values.items()}
    form = forms.Form(data if is_rejected else None, initial=values, prefix=prefix, auto_id=auto_id)
    form.fields = {"pk": forms.IntegerField(widget=forms.HiddenInput), "note": FIELDS[kind]}
    if is_rejected:
        form.add_error("note", "Try again.")
    return {"key": str(form["pk"]), "field": f"{form['note'].errors}{form['note']}"}


class Block:
    """A list of rows with its view. The visitor enters "yes" in the row `chosen`."""

    def __init__(self, seed, number):
        self.random = random.Random(f"{seed}/{number}")
        pick = self.random.choice
        self.name = f"block{number}"
        self.layout = list(LAYOUTS)[number % len(LAYOUTS)]
        # Without forms, the radio buttons of all rows would be one group.
        self.kind = pick([each for each in FIELDS if each != "radio" or self.layout not in NO_FORM])
        self.tag = pick(list(LISTS))
        self.row_id = pick(["", "", "{name}-row-{pk}", "{name}-row-{pk}", "{name}-position-{at}"])
        if self.layout == "key in a link" and "position" in self.row_id:
            self.row_id = ""  # nothing else would contradict this id
        self.auto_id = pick(["id_%s", False])
        self.is_around_list = pick([True, False]) or "formset" in self.layout
        self.rejection = pick([None, None, "status", "errors"])
        if self.rejection == "errors" and (self.kind == "file" or self.layout in NO_FORM):
            self.rejection = "status"
        # A link tells rows apart only while there are several.
        size = {"queue": 1, "key in a link": ROUNDS + 1}.get(self.layout) or pick([1, 1, 2, 4])
        self.rows = list(range(1, size + 1))
        self.chosen = pick(self.rows)
        # Every third block has only entries. A form cannot stand in another one.
        actions = [each for each in ACTIONS if "<form" not in ACTIONS[each] or self.layout not in ONE_FORM]
        self.action = pick(actions) if number % 3 else None
        self.asked = pick(self.rows)
        self.has_entry = not self.action or pick([True, False])
        self.has_fields = self.has_entry or pick([True, False])
        if not self.has_entry:
            self.rejection = None
        self.history = [list(self.rows)]
        self.edits = 0
        self.saved = []
        self.token = None

    def __repr__(self):
        return repr({name: value for name, value in vars(self).items() if name not in ("random", "token")})

    def change_rows(self):
        kind = self.random.choice(["insert", "insert", "delete", "replace", "shuffle", "edit"])
        if kind in ("delete", "replace") and self.rows:
            self.rows.remove(self.random.choice(self.rows))
        if kind in ("insert", "replace"):
            self.rows.insert(self.random.randint(0, len(self.rows)), 10 + len(self.history))
        if kind == "shuffle":
            self.random.shuffle(self.rows)
        if kind == "edit":
            self.edits += 1
        if self.layout == "queue":
            del self.rows[1:]
        self.history.append(list(self.rows))

    def form(self, at, pk, is_rejected=False):
        prefix = None
        if "formset" in self.layout:
            prefix = f"{self.name}-{at}"
        elif self.layout == "key in the name":
            prefix = str(pk)
        return render_form(self.kind, prefix, self.auto_id, pk, is_rejected or pk in self.saved, is_rejected)

    def cell(self, at, pk, is_rejected=False):
        return LAYOUTS[self.layout].format(
            url=f"/{self.name}",
            pk=pk,
            csrf=f'<input type="hidden" name="csrfmiddlewaretoken" value="{self.token}">',
            vals=f"hx-vals='{json.dumps({'csrfmiddlewaretoken': self.token})}'",
            **self.form(at, pk, is_rejected),
        )

    def content(self):
        html = ""
        for at, pk in enumerate(self.rows):
            inner = f"<b>{pk}</b> <i>{self.edits}</i>"
            if self.has_fields:
                inner += f"<div class='cell of{pk}'>{self.cell(at, pk)}</div>"
            if self.action:
                inner += f"<div class='action'>{ACTIONS[self.action].format(pk=pk)}</div>"
            if self.tag == "tr":
                inner = f"<td>{inner}</td>"
            row_id = self.row_id and f' id="{self.row_id}"'.format(name=self.name, pk=pk, at=at)
            html += f"<{self.tag} class='row'{row_id}>{inner}</{self.tag}>\n"
        if self.is_around_list:
            html = html.join(LISTS[self.tag])
        if "formset" in self.layout:
            html += f'<input type="hidden" name="{self.name}-TOTAL_FORMS" value="{len(self.rows)}">'
        if "apart" in self.layout:
            html += "".join(self.form(at, pk)["key"] for at, pk in enumerate(self.rows))
        return html

    def template(self):
        html = "{% dref_block changed %}{{ " + self.name + ".content|safe }}{% enddref_block %}"
        if not self.is_around_list:
            html = html.join(LISTS[self.tag])
        if self.layout in ONE_FORM:
            html = f'<form hx-post="/{self.name}">{{% csrf_token %}}{html}<button>Save</button></form>'
        return f'<section id="{self.name}" hx-encoding="multipart/form-data" hx-push-url="false">{html}</section>'

    def reject(self, request):
        if self.rejection == "status":
            return HttpResponse(status=422)
        headers = {"HX-Retarget": f"#{self.name} .of{self.chosen}", "HX-Reswap": "innerHTML"}
        return HttpResponse(self.cell(self.rows.index(self.chosen), self.chosen, is_rejected=True), headers=headers)

    def save(self, request):
        data = request.GET.dict() | request.POST.dict() | request.FILES.dict()
        for name, value in data.items():
            if str(value) in ("yes", "on"):
                self.saved.append(int(data.get(name.replace("note", "pk")) or name.removesuffix("-note")))
        return HttpResponse(status=204)


class Visit:
    """A page with many blocks."""

    def __init__(self, site, visit, seed, blocks=None):
        self.site = site
        self.blocks = blocks or [Block(seed, number) for number in range(BLOCKS)]
        self.random = random.Random(seed)
        self.respond = None
        site.context |= {block.name: block for block in self.blocks} | {"step": 0}
        site.before = self.view
        heading = "<h1>{% dref_block changed %}{{ step }}{% enddref_block %}</h1>"
        self.page = visit(HTMX + VISITOR + heading + "".join(block.template() for block in self.blocks))

    def view(self, request):
        token = get_token(request)
        for block in self.blocks:
            block.token = token
        if request.method == "POST":
            return self.respond(self.site.context[request.path.strip("/")], request)
        return None

    def call(self, function, blocks, row="chosen"):
        arguments = json.dumps([[block.name, getattr(block, row)] for block in blocks])
        return self.page.evaluate(f"{arguments}.map((each) => {function}(...each))")

    def send(self, blocks, respond):
        self.respond = respond
        self.call("send", blocks)
        self.page.wait_for("!document.querySelector('.htmx-request, .htmx-settling')")

    def show_in_dialog(self, confirmation):
        self.page.evaluate(f"document.querySelector('dialog').innerHTML = {json.dumps(CONFIRMATIONS[confirmation])}")

    def refresh(self):
        """Returns each block with what it shows afterwards."""
        change(self.site, step=self.site.context["step"] + 1)
        self.page.wait_for_text("h1", str(self.site.context["step"]))
        return list(zip(self.blocks, self.call("look", self.blocks), strict=True))


@pytest.mark.parametrize("seed", SEEDS)
def test_no_entry_moves_is_lost_or_stays_held(desk, visit, seed):
    tab = Visit(desk, visit, seed)
    tab.call("enter", [block for block in tab.blocks if block.has_entry])
    tab.send([block for block in tab.blocks if block.rejection], Block.reject)

    for block, seen in tab.refresh():
        assert seen["is_held"] == (block.rejection == "errors"), f"only a rejected form is held so far: {block}"

    asking = [block for block in tab.blocks if block.action]
    tab.call("ask", asking, row="asked")
    for confirmation in tab.random.sample(list(CONFIRMATIONS), ROUNDS):
        tab.show_in_dialog(confirmation)
        # An id that is a position claims that the row is the same.
        focused = tab.random.choice([block for block in asking if "position" not in block.row_id])
        tab.page.evaluate("document.activeElement.blur()")
        tab.call("focusOn", [focused], row="asked")
        for block in tab.blocks:
            block.change_rows()
        shown = tab.refresh()
        assert tab.page.evaluate("focused()") in (None, focused.asked), f"focus moved: {focused}"
        for block, seen in shown:
            assert set(seen["asked"]) <= {block.asked}, f"confirms another row: {block}"
            assert not seen["is_confused"], f"a button is for another row: {block}"
            assert seen["entered"] in ([], [block.chosen]), f"moved: {block}"
            assert seen["entered"] or not block.has_entry or block.chosen not in block.rows, f"lost: {block}"
            assert seen["is_held"] or seen["rows"] == block.rows, f"behind: {block}"
            assert seen["has_errors"] == (block.rejection == "errors"), f"errors lost: {block}"

    tab.page.evaluate("document.querySelector('dialog').close()")
    tab.send(tab.blocks, Block.save)
    for block, seen in shown:
        assert block.saved == seen["entered"], f"saved to another row: {block}"
    for block, seen in tab.refresh():
        assert (seen["is_held"], seen["rows"]) == (False, block.rows), f"stays held: {block}"

    for block in tab.blocks:
        block.saved.clear()  # a colleague reverts it
    for block, seen in tab.refresh():
        assert not seen["entered"] or block.kind == "file", f"does not follow the server: {block}"
    tab.page.wait_for(LIVE)


@pytest.mark.parametrize("seed", SEEDS)
def test_no_kind_of_confirmation_acts_on_another_row(desk, visit, seed):
    blocks = [Block(seed, number) for number in range(BLOCKS * 3 // 2) if number % 3]  # the others have no action
    tab = Visit(desk, visit, seed, blocks)
    for confirmation in CONFIRMATIONS:
        asking = [block for block in blocks if block.rows]
        for block in asking:
            block.asked = block.random.choice(block.rows)
        tab.show_in_dialog(confirmation)
        tab.call("ask", asking, row="asked")
        for block in blocks:
            block.change_rows()
        for block, seen in tab.refresh():
            assert set(seen["asked"]) <= {block.asked}, f"{confirmation} confirms another row: {block}"
            assert not seen["is_confused"], f"a button is for another row: {block}"
        tab.page.evaluate("document.querySelector('dialog').close(); for (const name in asked) delete asked[name]")
        for block, seen in tab.refresh():
            assert (seen["is_held"], seen["rows"]) == (False, block.rows), f"stays held: {block}"


def test_rejected_form_stays_when_a_new_row_pushes_out_the_last(desk, visit):
    block = Block(seed=1, number=0)
    vars(block).update(layout="hx-post", kind="text", tag="div", row_id="", auto_id=False, is_around_list=True)
    vars(block).update(rejection="errors", rows=[1, 2, 3, 4], chosen=2)
    tab = Visit(desk, visit, seed=1, blocks=[block])
    tab.call("enter", [block])
    tab.send([block], Block.reject)

    block.rows = [5, 1, 2, 3]
    [(_, seen)] = tab.refresh()
    assert (seen["rows"], seen["entered"], seen["has_errors"]) == ([5, 1, 2, 3], [2], True)
