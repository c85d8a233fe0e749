"""What the cells of a table share, and what they must not share."""

import re

import pytest
from django.contrib.auth.models import User
from django.template import Context, Template, engines
from django.utils.translation import gettext

from dref_django.live.access.watch_tokens import HeldTokens
from dref_django.live.policy import AsRendered
from tests.live.sources.columns.pages import Element
from tests.live.sources.columns.saved_rows import saved


def table(cell, request, items="abc"):
    source = "{% load dref cache i18n tz %}{% for item in items %}" + cell + "{% endfor %}"
    return engines["django"].from_string(source).render({"t": saved(status="yes", stock=1234), "items": items}, request)


def test_formats_are_written_once_in_each_page(rf):
    request = rf.get("/")
    assert [table("{% dref t.due %}", request).count("Sept.") for _ in range(2)] == [1, 1]


@pytest.mark.parametrize("headers", [{"DRef-Refresh": "x"}, {"HX-Request": "true"}, {"Sec-Fetch-Mode": "cors"}])
def test_cells_that_a_script_fetches_are_complete(rf, headers):
    assert table("{% dref t.due %}", rf.get("/", headers=headers)).count("Sept.") == 3


def test_cached_cells_are_complete(rf):
    assert table("{% cache 0 cell item %}{% dref t.due %}{% endcache %}", rf.get("/")).count("Sept.") == 3


def test_rows_may_differ_in_language_and_time_zone(rf):
    cell = "{% language item %}{% dref t.status %}{% dref t.is_open|yesno %} {% endlanguage %}"
    assert Element(table(cell, rf.get("/"), ["en", "de"])).text == "Yesyes JaJa "
    zones = ["Asia/Tokyo", "Asia/Dubai"]
    html = table("{% timezone item %}{% dref t.due %}{% endtimezone %}", rf.get("/"), zones)
    assert re.findall(r"Asia/\w+", html) == zones


def test_integers_are_grouped_in_the_language_of_their_row(rf, settings):
    cell = "{%% language item %%}{%% dref t.stock %s %%} {%% endlanguage %%}"
    assert Element(table(cell % "format='number'", rf.get("/"), ["en", "de"])).text == "1,234 1.234 "
    settings.USE_THOUSAND_SEPARATOR = True
    assert Element(table(cell % "", rf.get("/"), ["en", "de"])).text == "1,234 1.234 "


def test_context_that_is_rendered_again_forgets_its_visitor(rf, settings):
    settings.DREF_POLICY = AsRendered
    request = rf.get("/")
    context = Context({"request": request, "t": saved()})
    template = Template("{% load dref %}{% dref t.stock %}")
    users = [User(pk=1), User(pk=2)]
    for user in users:
        request.user = user
        element = Element(template.render(context))
        held = HeldTokens(AsRendered(), "default", None)
        held.add({element.key: element.attributes["data-right"]})
        assert [each for each in users if held.valid(each, [element.key])] == [user]


def test_ifchanged_shows_a_repeated_cell_once(rf):
    assert table("{% ifchanged %}{% dref t.due %}{% endifchanged %}", rf.get("/")).count("<dref-value") == 1


def test_callable_choices_are_in_the_language_of_their_row(rf, monkeypatch):
    monkeypatch.setattr(saved()._meta.get_field("status"), "choices", lambda: [("yes", gettext("Yes"))])
    cell = "{% language item %}{% dref t.status %}{% dref t.get_status_display|upper %} {% endlanguage %}"
    assert Element(table(cell, rf.get("/"), ["en", "de"])).text == "YesYES JaJA "
