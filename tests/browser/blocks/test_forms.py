"""What a refresh does with the entries in a block's forms. `other_engines.py` repeats these in Firefox and WebKit."""

# ruff: noqa: F811 -- fixtures are imported

import pytest
from django.forms import modelformset_factory
from django.http import HttpResponse

from dref_django import Flag
from tests.browser.blocks.libraries import HTMX_4, ROWS, desk, table  # noqa: F401
from tests.browser.blocks.refreshing import HELD, STEP, block, refresh
from tests.browser.blocks.visits import LIVE, STALE, change, pytestmark, site, visit  # noqa: F401
from tests.tracking.orders.models import Order


def write(page, selector, text):
    page.click(selector)
    page.evaluate("document.activeElement.select()")
    page.type(text)


def test_formset_is_held_and_saved_to_the_row_that_was_edited(desk, visit):
    formset = modelformset_factory(Order, fields=["name"], extra=0)

    def view(request):
        desk.context["formset"] = formset(request.POST or None, queryset=Order.objects.order_by("-pk"))
        if request.method == "POST":
            desk.context["formset"].save()
            return HttpResponse("<h1>saved</h1>")
        return None

    desk.before = view
    Order.objects.create(name="first")
    content = block("<div id='orders'>{{ formset }}</div>")
    page = visit(STEP + "<form method='post'>{% csrf_token %}" + content + "<button>Save</button></form>")
    write(page, "[type=text]", "refunded")
    Order.objects.create(name="second")
    refresh(desk, page)
    page.wait_for(f"getComputedStyle(orders).outlineStyle === 'dashed' && {STALE}")
    page.click("button")
    page.wait_for_text("h1", "saved")
    assert [order.name for order in Order.objects.order_by("pk")] == ["refunded", "second"]


def test_row_of_a_formset_that_is_open_and_deleted_holds_the_other_rows_too(desk, visit):
    cell = """<td><input type="hidden" name="form-{{ forloop.counter0 }}-id" value="{{ n }}">
        <input name="form-{{ forloop.counter0 }}-note"><details><summary>More</summary></details></td>"""
    page = visit(f"{STEP}<form>{table(cell)}</form>")
    page.click("#t2 summary")
    refresh(desk, page, rows="31")
    assert page.evaluate("new FormData(document.forms[0]).getAll('form-1-id')") == ["2"]
    page.click("#t2 summary")
    page.wait_for(f"{ROWS} === '31' && {LIVE}")


def test_radio_buttons_of_a_renumbered_formset_stay_checked(desk, visit):
    cell = """<td><input type="hidden" name="form-{{ forloop.counter0 }}-id" value="{{ n }}">
        <input type="radio" name="form-{{ forloop.counter0 }}-state" value="open" checked></td>"""
    rows = "{% for n in rows %}<tr id='t{{ n }}'>" + cell + "</tr>{% endfor %}"
    desk.context["rows"] = "12534"
    page = visit(f"{STEP}<form>{block(f'<table>{rows}</table>')}</form>")
    refresh(desk, page, rows="123645")
    assert page.evaluate("document.querySelectorAll(':checked').length") == 6


def test_ordinary_forms_keep_their_entries_and_hold_nothing(desk, visit):
    buttons = "{% for n in rows %}<div><button hx-post='/close/{{ n }}'>{{ n }}</button></div>{% endfor %}"
    bodies = [
        f"<div><input name='search' class='entry'>{buttons}</div>",
        "<form>{% csrf_token %}{{ rows }}<textarea name='comment' class='entry'></textarea><button></button></form>",
        "{{ rows }}<form><p>Tags <input name='tag'><input name='tag' class='entry'></p></form>",
        """<form>{% for n in rows %}<p><input type="hidden" name="pk" value="{{ n }}">
            <input name="amount" {% if n == "2" %}class="entry"{% endif %}></p>{% endfor %}<button></button></form>""",
        "{% for n in rows %}<form action='/{{ n }}'><input type='range' name='r'><button></button></form>{% endfor %}",
        """<form><input name="new" class="entry">
            {% for n in rows %}<li>{{ n }}<button name="delete" value="{{ n }}">x</button></li>{% endfor %}</form>""",
        "<form><input name='a'>{% if not step %}<p class='errorlist'>The import failed.</p>{% endif %}</form>",
        "<form><input name='a' {% if step == 1 %}aria-invalid='true'{% endif %}></form>",
        "<div><input type='checkbox' class='toggle'>{{ rows }}</div><div><input type='checkbox'>More</div>",
        """<div>{% if not step %}<input name="moving" class="entry">{% endif %}</div>
            <p>{% if step %}<input name="moving" class="entry">{% endif %}</p>""",
    ]
    choices = """<form>{% for n in rows %}<input type="checkbox" name="pk" value="{{ n }}"
        id="id_pk_{{ forloop.counter0 }}">{% endfor %}<button></button></form>"""
    options = block("{% for n in rows %}<option>{{ n }}</option>{% endfor %}")
    page = visit(STEP + "".join(map(block, [*bodies, choices])) + f"<select class='entry'>{options}</select>")
    page.evaluate("for (const each of document.querySelectorAll('.entry')) each.value = '2'")
    page.click("#id_pk_1")
    page.click(".toggle")
    page.click("[name=search]")
    refresh(desk, page, rows="5432")
    refresh(desk, page)
    assert page.evaluate(HELD) == []
    assert page.evaluate("[...document.querySelectorAll('.entry, [name]:checked')].map((e) => e.value)") == ["2"] * 8


def test_changed_hidden_field_or_missing_option_holds_only_its_form_until_the_entry_is_undone(desk, visit):
    content = """<div><p>{{ rows }}</p>
        <form id="comment"><input type="hidden" name="timestamp" value="{{ step }}"><input name="text"></form>
        <form id="assign"><select name="to">{% for n in rows %}<option>{{ n }}{% endfor %}</select><button></button>
        </form></div>"""
    page = visit(STEP + block(content))
    page.evaluate("assign.to.value = '1'; assign.to.dispatchEvent(new Event('input'))")
    write(page, "[name=text]", "draft")
    refresh(desk, page, rows="32")
    assert (page.text("p"), page.evaluate(HELD)) == ("32", ["comment", "assign"])
    page.evaluate("for (const form of document.forms) form.reset()")
    refresh(desk, page)
    assert page.evaluate(f"[{HELD}, document.activeElement.name, comment.timestamp.value]") == [[], "text", "2"]


def test_sent_entry_does_not_go_to_the_next_item_and_box_that_saves_itself_lets_its_row_go(desk, visit):
    queue = block("<input type='hidden' name='pk' value='{{ rows.0 }}'><input name='reason' id='reason'>")
    boxes = table("<td><input type='checkbox' name='done' data-pk='{{ n }}'></td>", ids=False)
    page = visit(f"{STEP}{boxes}<form onsubmit='return false'>{queue}<button>Reject</button></form>")
    page.click("[data-pk='3']")
    write(page, "#reason", "spam")
    page.evaluate("reason.form.requestSubmit()")
    refresh(desk, page, rows="421")
    assert page.evaluate(f"[{HELD}, {ROWS}, document.querySelectorAll(':checked').length]") == [[], "421", 0]
    assert page.evaluate("[reason.value, document.activeElement === reason]") == ["", True]


def test_tick_without_a_form_holds_its_row_if_the_url_of_that_changes(desk, visit):
    page = visit(STEP + block("<li id='row' data-url='/1/?v={{ step }}'><input type='checkbox' name='pk'></li>"))
    page.click("input")
    refresh(desk, page)
    assert page.evaluate(f"[{HELD}, row.firstChild.checked]") == [["row"], True]


def test_value_that_a_script_has_set_does_not_hold_a_deleted_row(desk, visit):
    page = visit(STEP + table("<td><form><input name='price' value='5'><button>Save</button></form></td>"))
    page.evaluate("for (const form of document.forms) form.price.value = '5.00'")
    refresh(desk, page, rows="31")
    assert page.evaluate(f"[{ROWS}, document.forms[0].price.value]") == ["31", "5.00"]


def test_entry_counts_as_sent_when_htmx_4_reports_success(desk, visit):
    form = '<td><form hx-post="/{{ n }}" hx-swap="none">{% csrf_token %}<input name="a"><button>Save</button></form>'
    page = visit(HTMX_4 + STEP + table(form))
    write(page, "#t2 [name=a]", "draft")
    for status, shown in [(422, "321"), (204, "31")]:
        desk.before = lambda request, status=status: HttpResponse(status=status) if request.POST else None
        page.click("#t2 button")
        page.wait_for("!document.querySelector('.htmx-request')")
        refresh(desk, page, rows="31")
        assert page.evaluate(ROWS) == shown


def test_rejected_form_keeps_its_errors_while_its_row_updates_and_goes_when_it_is_sent(desk, visit):
    form = '<form hx-post="/part/save" hx-swap="outerHTML">%s<button>Save</button></form>'
    desk.parts["save"] = form % '<p class="errorlist nonfield">Too short.</p><input name="note" value="a">'
    page = visit(HTMX_4 + STEP + table("<td><b>{{ text }}</b>" + form % '<input name="note">' + "</td>"))
    page.click("#t2 button")
    page.wait_for_text(".errorlist", "Too short.")
    refresh(desk, page, text="second")
    assert (page.text("#t2 b"), page.text(".errorlist"), page.evaluate(HELD)) == ("second", "Too short.", ["form"])
    refresh(desk, page, rows="")
    desk.parts["save"] = form % '<input name="note">'
    page.click("#t2 button")
    page.wait_for(f"{ROWS} === '' && {LIVE}")


def test_server_may_correct_an_entry_that_was_sent_but_not_one_that_was_changed_since(desk, visit):
    fields = "<input id='sent' value='{{ text }}'><input id='newer' value='{{ text }}'><button>Save</button>"
    page = visit(STEP + block(f"<form onsubmit='return false'>{fields}</form>"))
    write(page, "#sent", "5")
    page.click("button")
    page.evaluate("newer.value = '6'")  # as a widget does, without an event
    refresh(desk, page, text="5.00")
    assert page.evaluate("[sent.value, newer.value]") == ["5.00", "6"]


IN_A_BLOCK = """{% dref_block done %}<form title="{{ done|yesno }}">
<input type="checkbox" name="box" value="yes" {{ done|yesno:"checked," }}>
<input type="radio" name="radio" value="no" {{ done|yesno:",checked" }}>
<input type="radio" name="radio" value="yes" {{ done|yesno:"checked," }}>
<select name="choice"><option>no<option {{ done|yesno:"selected," }}>yes</select>
<input name="text" value="{{ done|yesno }}"><input name="draft" value="{{ done|yesno }}"></form>{% enddref_block %}"""
WITH_ATTRIBUTES = """<form {% dref_attr done "title" True="yes" False="no" %}>
<input type="checkbox" name="box" value="yes" {% dref_attr done "checked" True=True %}>
<input type="radio" name="radio" value="no" {% dref_attr done "checked" False=True %}>
<input type="radio" name="radio" value="yes" {% dref_attr done "checked" True=True %}>
<select name="choice"><option {% dref_attr done "selected" False=True %}>no
<option {% dref_attr done "selected" True=True %}>yes</select>
<input name="text" {% dref_attr done "value" True="yes" False="no" %}>
<input name="draft" {% dref_attr done "value" True="yes" False="no" %}></form>"""


@pytest.mark.parametrize("body", [IN_A_BLOCK, WITH_ATTRIBUTES], ids=["block", "dref_attr"])
def test_controls_follow_the_server_again_once_their_entries_are_saved(desk, visit, body):
    desk.context["done"] = done = Flag("done")
    page = visit(body)
    page.click("[name=box]")
    page.click("[name=radio][value=yes]")
    page.evaluate("document.forms[0].choice.value = 'yes'")
    write(page, "[name=text]", "yes")
    write(page, "[name=draft]", "unsaved")
    for value, expected in [("yes", ["yes"] * 4), ("no", ["no"] * 3)]:
        done.set(value == "yes")
        page.wait_for(f"document.forms[0].title === '{value}'")
        assert page.evaluate("[...new FormData(document.forms[0]).values()]") == [*expected, "unsaved"]


def test_refreshed_textarea_does_not_count_as_typed_in(desk, visit):
    notes = "[...document.querySelectorAll('textarea')].map((each) => each.value)"
    page = visit(STEP + table("<td><form><textarea name='note'>{{ text }}{{ n }}</textarea></form></td>"))
    refresh(desk, page, text="note ")
    # Only a textarea that nobody has typed in follows its default.
    page.evaluate("document.querySelector('textarea').defaultValue = 'default'")
    assert page.evaluate(notes) == ["default", "note 2", "note 1"]
    desk.context |= {"rows": "4321", "step": "reloaded"}
    page.evaluate("location.reload()")  # Firefox restores typed text by position
    page.wait_for_text("h1", "reloaded")
    page.wait_for(LIVE)
    assert page.evaluate(notes) == ["note 4", "note 3", "note 2", "note 1"]


def test_field_keeps_its_change_event_when_rows_move_without_move_before(desk, visit):
    script = """<script>delete Element.prototype.moveBefore; window.saved = [];
        document.addEventListener("change", ({ target }) => saved.push(target.value))</script>"""
    page = visit(script + STEP + table("<td><input name='note'></td>"))
    write(page, "#t2 input", "typed")
    for numbers in ("213", "312"):
        refresh(desk, page, rows=numbers)
        assert page.evaluate(f"[{ROWS}, saved]") == [numbers, []]
    page.click("h1")
    assert page.evaluate("saved") == ["typed"]


def test_frame_and_scroll_position_survive_a_dropped_button_without_move_before(desk, visit):
    card = """<div>
        <button>Details</button>
        {% if not step %}<button>Cancel</button>{% endif %}
        <pre style="height: 60px; overflow: auto">LINES</pre>
        <iframe></iframe>
    </div><h1>{{ step }}</h1>"""
    page = visit("<script>delete Element.prototype.moveBefore</script>" + block(card.replace("LINES", "line\n" * 50)))
    page.evaluate("document.querySelector('pre').scrollTop = 300; frames[0].isSame = true")
    refresh(desk, page)
    assert page.evaluate("[document.querySelector('pre').scrollTop, frames[0].isSame]") == [300, True]


def test_entry_does_not_go_to_an_item_that_only_hx_vals_names(desk, visit):
    page = visit(STEP + block("""<p><input name="note" hx-post="/save/" hx-vals='{"pk": {{ rows.0 }}}'></p>"""))
    write(page, "input", "for 3")
    refresh(desk, page, rows="4")
    found = page.evaluate("(({ value, attributes }) => [value, attributes['hx-vals'].value])(document.activeElement)")
    assert found == ["for 3", '{"pk": 3}']


def test_field_that_saves_as_you_type_is_not_overwritten_by_an_earlier_save(desk, visit):
    page = visit(STEP + block("<form onsubmit='return false'><input id='note' value='{{ text }}'></form>"))
    write(page, "#note", "Dear Ann")
    page.evaluate("note.form.requestSubmit()")
    refresh(desk, page, text="Dear")
    assert page.evaluate("note.value") == "Dear Ann"


FORM_PROPERTIES = """(() => {
    const names = [];
    for (const name in document.createElement("form")) names.push(name);
    return names;
})()"""
UNSUPPORTED_NAMES = {"attributes", "contains", "matches"}  # and those in camel case; see docs/reference/blocks.md
NAMED_FORMS = """
{% dref_block changed %}{% for n in rows %}
  <form id="f{{ n }}" onsubmit="return false"><b>{{ n }}</b> CONTROLS <input name="note" id="note{{ n }}">
    {% for action in rows %}<button formaction="/{{ action }}/">{{ action }}</button>{% endfor %}
  </form>
{% endfor %}{% enddref_block %}
<form>CONTROLS {% dref_block changed %}<h1>{{ step }}</h1>{% enddref_block %}</form>
"""


def test_controls_may_have_the_names_of_their_forms_properties(desk, visit):
    names = {name for name in visit(STEP).evaluate(FORM_PROPERTIES) if name.islower()} - UNSUPPORTED_NAMES
    assert {"children", "remove", "after", "elements"} < names
    controls = "".join(f"<input type='hidden' name='{name}'>" for name in sorted(names))
    page = visit(NAMED_FORMS.replace("CONTROLS", controls))
    page.evaluate("window.errors = []; addEventListener('error', ({ message }) => errors.push(message))")
    page.evaluate("delete Element.prototype.moveBefore")  # as in Safari
    shown = "[...document.querySelectorAll('form b')].map((each) => each.textContent).join('')"

    page.evaluate("HTMLElement.prototype.click.call(f1)")
    write(page, "#note1", "draft")
    refresh(desk, page, rows="134")
    assert page.evaluate(f"[{shown}, note1.value, document.activeElement.id]") == ["134", "draft", "note1"]

    page.evaluate("note1.blur()")
    refresh(desk, page, rows="34")
    assert page.evaluate("f1.hasAttribute('data-dref-held')")
    page.click("#f1 button")
    page.wait_for(f"{shown} === '34' && {LIVE}")

    desk.before = lambda request: HttpResponse(status=500)
    change(desk)
    page.wait_for("f3.getAttribute('data-dref-stale') === 'failed'")
    assert page.evaluate("errors") == []
