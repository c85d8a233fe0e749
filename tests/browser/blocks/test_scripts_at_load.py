"""What a refresh does with the work of a page's own scripts, and with players, half-typed fields and long lists."""

# ruff: noqa: F811 -- fixtures are imported

import io
import wave

import pytest
from django.http import HttpResponse
from django.urls import path

from tests.browser.blocks.libraries import ALPINE, SELECT2, desk, table  # noqa: F401
from tests.browser.blocks.refreshing import HELD, STEP, block, refresh
from tests.browser.blocks.visits import pytestmark, site, visit  # noqa: F401

ALL = "const all = (selector) => [...document.querySelectorAll(selector)];"
FORM = "<form>{%% csrf_token %%}<div>%s</div><button>Save</button></form>"


def script(code, restarts=False):
    listener = "document.addEventListener('dref:refresh', start)" if restarts else ""
    return f"<script>{ALL} function start() {{ {code} }} start(); {listener}</script>"


def texts(page, selector):
    return page.evaluate(f"all('{selector}').map((each) => each.textContent)")


def test_work_stays_until_the_server_changes_what_it_may_be_made_from(desk, visit):
    value = "{% if n == '2' %}{{ text }}{% else %}first{% endif %}"
    cells = f"<td><b>{value}</b><td><a><i></i></a><td><time datetime='{value}'></time><td><u></u><td><button></button>"
    code = """for (const row of all("tr")) {
        const find = (name) => row.querySelector(name);
        find("i").replaceWith(document.createElement("svg"));
        find("time").append(find("time").dateTime);
        find("u").append(find("b").textContent);
        find("button").disabled = true;
        row.classList.add("first");
    }"""
    page = visit(STEP + table(cells) + script(code))
    counts = "['svg', ':disabled', '.first'].map((each) => all(each).length)"
    refresh(desk, page)
    assert page.evaluate(counts) == [3, 3, 3]
    refresh(desk, page, text="second")
    assert page.evaluate(counts) == [3, 2, 2]
    assert texts(page, "time") == texts(page, "u") == ["first", "", "first"]


def test_json_script_follows_the_server_and_what_was_made_from_the_old_data_goes(desk, visit):
    content = "<ul><li id='n1'></li></ul>{{ text|json_script:'data' }}<i></i>"
    code = "n1.append(JSON.parse(data.textContent)); all('i')[0].replaceWith(document.createElement('svg'))"
    page = visit(STEP + block(content) + script(code))
    refresh(desk, page)
    assert texts(page, "li, svg") == ["first", ""]
    refresh(desk, page, text="second")
    assert texts(page, "li, #data") == ["", '"second"']


def test_work_goes_if_it_may_be_made_from_other_rows_or_from_data_outside_the_rows(desk, visit):
    rows = "{% for n in rows %}<tr id='t{{ n }}'><td><button>{{ n }}</button>{% endfor %}"
    content = "<p>{{ text }}</p><table>" + rows + "<tr><td id='total'></table>"
    code = "total.append(all('button').length); for (const each of all('button')) each.disabled = true"
    page = visit(STEP + block(content) + script(code))
    shown = "[total.textContent, all(':disabled').length]"
    refresh(desk, page, rows="21")
    assert page.evaluate(shown) == ["", 2]
    refresh(desk, page, text="second")
    assert page.evaluate(shown) == ["", 0]


def test_item_that_a_component_adds_after_a_refresh_is_not_taken_for_a_restart(desk, visit):
    alpine = """<p x-data="{ count: 2 }" @dref:refresh.document="count++">
        <template x-for="n in count"><b x-text="n"></b></template></p>"""
    code = """app.innerHTML = "<ul></ul>";
        const add = () => app.firstChild.insertAdjacentHTML("beforeend", "<li></li>");
        add(); document.addEventListener("dref:refresh", add)"""
    page = visit(ALPINE + STEP + block(alpine + "<div id='app'></div>") + script(code))
    refresh(desk, page)
    assert (texts(page, "b"), len(texts(page, "li"))) == (["1", "2", "3"], 2)


RESTARTS = {
    "appends": "field.hidden = true; field.after(widget)",
    "wraps": "field.hidden = true; field.replaceWith(widget); widget.append(field)",
    "skips": "if (field.hidden) continue; field.hidden = true; field.after(widget)",
    "later": "setTimeout(() => { field.hidden = true; field.after(widget) })",
    "refuses": "if (field.hidden) throw new Error('started'); field.hidden = true; field.after(widget)",
}


@pytest.mark.parametrize("restart", RESTARTS)
def test_widget_that_is_started_after_each_refresh_stands_once(desk, visit, restart):
    field = "<textarea name='note'>{{ text }}</textarea>"
    code = f"""for (const field of all("textarea")) {{
        const widget = Object.assign(document.createElement("div"), {{ className: "widget", title: field.value }});
        {RESTARTS[restart]} }}"""
    page = visit(STEP + table("<td>" + FORM % field) + block(field) + script(code, restarts=True))
    for context in ({}, {}, {"text": "second"}, {"rows": "4321"}):
        refresh(desk, page, **context)
        expected = [desk.context["text"]] * (len(desk.context["rows"]) + 1)
        page.wait_for(f"String(all('.widget').map((each) => each.title)) === String({expected})")


# A script may restart its widgets for a second after a refresh. With this clock, the second never ends.
STOPPED_CLOCK = "<script>const now = performance.now(); performance.now = () => now</script>"


@pytest.mark.parametrize("form", [FORM, "<form>{%% csrf_token %%}%s</form>"], ids=["in a div", "beside the token"])
def test_attachment_that_is_added_soon_after_a_refresh_leaves_the_earlier_ones(desk, visit, form):
    code = "window.attach = (name) => file.parentNode.insertAdjacentHTML('beforeend', `<i>${name}</i>`)"
    page = visit(STOPPED_CLOCK + STEP + block(form % "<input type='file' id='file'>") + script(code))
    for name in "abb":
        page.evaluate(f"attach('{name}')")
        refresh(desk, page)
    assert texts(page, "i") == ["a", "b", "b"]


@pytest.mark.parametrize(
    "listener",
    ["add(++count)", "setTimeout(() => add(0, ++count))", "setTimeout(() => add(++count, (field.hidden = true)))"],
    ids=["at once", "later and the same", "later with a changed control"],
)
def test_counter_that_only_a_listener_adds_stands_once(desk, visit, listener):
    code = f"""window.count = 0;
        const add = (text) => field.insertAdjacentHTML("afterend", `<small>${{text}}</small>`);
        document.addEventListener("dref:refresh", () => {listener})"""
    page = visit(STOPPED_CLOCK + STEP + block(FORM % "<textarea id='field'></textarea>") + script(code))
    for count in (1, 2, 3):
        refresh(desk, page)
        page.wait_for(f"count >= {count}")
    assert len(texts(page, "small")) == 1


def test_restarted_widget_leaves_that_of_the_next_control(desk, visit):
    fields = "<select name='to'><option>One</select><select name='tags'><option>Two</select>"
    code = "$('[name=tags]').select2({ tags: true }); $('select:not(.select2-hidden-accessible)').select2()"
    page = visit(SELECT2 + STEP + block(FORM % fields) + script(code, restarts=True))
    refresh(desk, page)
    assert texts(page, ".select2") == ["One", "Two"]


def test_rows_with_widgets_are_freed_when_they_have_left(desk, visit):
    code = """for (const field of all("input:only-child")) {
        field.after(document.createElement("span"));
        (window.seen ??= []).push(new WeakRef(field.closest("tr"))) }"""
    page = visit(STOPPED_CLOCK + STEP + table("<td><input name='a{{ n }}'>") + script(code, restarts=True))
    for rows in ("54321", "654321", "76"):
        refresh(desk, page, rows=rows)
    page.call("HeapProfiler.collectGarbage")
    # The notes on loading still have the first three rows.
    assert page.evaluate("seen.slice(3).map((each) => each.deref()?.id).filter(Boolean)") == ["t6", "t7"]


def test_work_is_recorded_under_a_policy_with_a_nonce(desk, visit):
    desk.policy = "script-src 'nonce-abc'"
    desk.context["csp_nonce"] = "abc"
    start = script("all('p')[0].hidden = true").replace("<script>", "<script nonce='abc'>")
    page = visit(STEP + block("<p></p>") + start)
    refresh(desk, page)
    assert page.evaluate("all('p')[0].hidden")
    assert not page.complaints


def test_option_that_a_script_has_loaded_stays_chosen_when_the_server_changes_the_others(desk, visit):
    page = visit(STEP + block(FORM % "<select name='to'><option>{{ text }}</select>") + script(""))
    page.evaluate("all('select')[0].append(new Option('Seven', '7', true, true))")
    for text in ("second", "third"):
        refresh(desk, page, text=text)
        assert (texts(page, "option"), page.evaluate("all('select')[0].value")) == ([text, "Seven"], "7")


def test_editor_in_a_frame_holds_its_form_once_the_visitor_has_written_in_it(desk, visit):
    code = """const frame = document.createElement("iframe"); all("textarea")[0].after(frame);
        (window.editor = frame.contentDocument.body).contentEditable = true; editor.style.height = "100vh";"""
    page = visit(STEP + block(FORM % "{{ text }}<textarea name='note' hidden></textarea>") + script(code))
    page.click("iframe")
    page.wait_for("document.activeElement.localName === 'iframe'")
    page.type("Draft")
    page.click("h1")
    refresh(desk, page, text="second")
    assert page.evaluate(f"[{HELD}, all('iframe')[0].contentDocument.body.textContent]") == [["form"], "Draft"]


def test_minus_sign_stays_in_a_number_field(desk, visit):
    page = visit(STEP + block(FORM % "<input type='number' name='amount'>"))
    page.click("[name=amount]")
    page.type("-")
    refresh(desk, page)
    page.type("5")
    assert page.evaluate("document.forms[0].amount.value") == "-5"


def sound(request, name):
    data = io.BytesIO()
    with wave.open(data, "wb") as file:
        file.setparams((1, 1, 8000, 0, "NONE", ""))
        file.writeframes(b"\x80" * 8000 * 300)
    return HttpResponse(data.getvalue(), content_type="audio/wav")


def test_player_follows_another_file_but_not_another_signature(desk, visit):
    desk.urlpatterns.insert(0, path("<name>.wav", sound))
    url = "/{{ text }}.wav?Signature={{ step }}"
    page = visit(STEP + block(f"<audio src='{url}'></audio><audio><source src='{url}'></audio>") + script(""))
    page.click("dref-status")  # a browser plays only after a click
    page.evaluate("Promise.all(all('audio').map((each) => each.play()))")
    page.wait_for("all('audio').every((each) => each.played.length)")
    refresh(desk, page)
    assert page.evaluate("all('audio').map((each) => each.paused)") == [False, False]
    refresh(desk, page, text="second")
    page.wait_for("all('audio').every((each) => each.currentSrc.includes('second'))")


def test_player_follows_an_id_in_a_signed_query_but_not_a_timestamp(desk, visit):
    desk.urlpatterns.insert(0, path("<name>.wav", sound))
    url = "/call.wav?ts={{ step }}&amp;id={{ text }}&amp;sig={{ step }}"
    page = visit(STEP + block(f"<audio src='{url}'></audio><audio><source src='{url}'></audio>") + script(""))
    page.click("dref-status")
    page.evaluate("Promise.all(all('audio').map((each) => each.play()))")
    page.wait_for("all('audio').every((each) => each.played.length)")
    refresh(desk, page)
    assert page.evaluate("all('audio').map((each) => each.paused)") == [False, False]
    refresh(desk, page, text="second")
    page.wait_for("all('audio').every((each) => each.currentSrc.includes('second'))")


def test_new_access_token_reaches_only_a_player_that_has_not_started(desk, visit):
    desk.urlpatterns.insert(0, path("<name>.wav", sound))
    player = "<audio id='%s'><source src='/1.wav?access_token={{ text }}'></audio>"
    page = visit(STEP + block(player % "started" + player % "waiting"))
    page.click("dref-status")
    page.evaluate("started.play()")
    refresh(desk, page, text="second")
    page.wait_for("waiting.currentSrc.endsWith('second')")
    assert not page.evaluate("started.paused")


def test_player_goes_on_if_a_script_has_given_it_its_file_or_only_a_token_changes(desk, visit):
    desk.urlpatterns.insert(0, path("<name>.wav", sound))
    players = """<div>{{ step }}<audio id="early"></audio><audio id="late"><source src="/low.wav"></audio>
        <audio><source src="/1.wav?token={{ step }}"></audio></div>"""
    page = visit(STEP + block(players) + script("early.src = '/1.wav'"))
    page.click("dref-status")
    page.evaluate("late.firstChild.src = '/high.wav'; late.load()")
    page.evaluate("Promise.all(all('audio').map((each) => each.play()))")
    refresh(desk, page)
    assert page.evaluate("all('audio').map((each) => each.paused)") == [False, False, False]


def test_new_row_leaves_the_selection_and_the_spaces_of_the_others(desk, visit):
    rows = "{% for n in rows %}\n<li id='t{{ n }}'>{{ n }}</li> {% endfor %}"
    page = visit(STEP + block(f"<ul>{rows}</ul>"))
    page.evaluate("getSelection().selectAllChildren(t2)")
    refresh(desk, page, rows="4321")
    assert (page.evaluate("String(getSelection())"), page.text("ul")) == ("2", "\n4 \n3 \n2 \n1 ")


@pytest.mark.parametrize("hiding", ["removeAttribute('title')", "title = ''"], ids=["Bootstrap 5", "Bootstrap 3"])
def test_tooltip_outlasts_a_new_row_without_row_ids(desk, visit, hiding):
    rows = "<ul>{% for n in rows %}<li><b title='Hint'>{{ n }}</b></li>{% endfor %}</ul>"
    code = f"for (const each of all('b')) {{ each.dataset.hint = each.title; each.{hiding} }}"
    page = visit(STEP + block(rows) + script(code))
    refresh(desk, page, rows="4321")
    assert texts(page, "[data-hint]") == ["3", "2", "1"]
