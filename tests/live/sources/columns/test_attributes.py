"""What `{% dref_attr %}` renders. tests/browser/tags/test_rows.py has its updates."""

from decimal import Decimal

import pytest
from django.template import TemplateSyntaxError

from dref_django import DRef, Flag
from dref_django.tags.attributes import ALLOWED
from tests.live.sources.columns.models import Ticket
from tests.live.sources.columns.pages import render
from tests.live.sources.columns.saved_rows import saved
from tests.support.examples import ROOT


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ('t.status "class" "badge" "in-progress"="blue" done="green"', {"class": "badge blue"}),
        ('t.status "class" in-progress="blue"', {"class": "blue"}),
        ('t.status "class" "badge" done="green"', {"class": "badge"}),
        ('t.status "title" "a=b" done="Done"', {"title": "a=b"}),
        ('t.status "title" True="any" "in-progress"="R&amp;D"', {"title": "R&D"}),
        ('t.status "title" True=quoted', {"title": '"><b>&amp;'}),
        ('t.total "disabled" 0=True', {"disabled": ""}),
        ('t.stock "disabled" 0=True', {}),
        ('t.stock "disabled" True 50=False', {}),
        ('t.stock|divisibleby:2 "class" True="even"', {"class": "even"}),
        ('t.stock "tabindex" 50=0', {"tabindex": "0"}),
        ('t.extra.later "hidden" None=True', {"hidden": ""}),
        ('t.note "hidden" None=True', {"hidden": ""}),
        ('t.is_open "aria-busy" False on=True', {"aria-busy": "true"}),
        ('t.extra.level "data-level" 2="high"', {"data-level": "high"}),
        ('"test.job" "class" field="state" "field"="x"', {"class": "x"}),
        ('flag "class" True="new" False="old"', {"class": "old"}),
        ('unsaved.stock "class" 50="full"', {"class": "full"}),
    ],
)
def test_attribute_has_the_text_of_the_matching_value(arguments, expected):
    DRef("test.job").set({"state": "field"})
    ticket = saved(status="in-progress", total=Decimal("0.000"), extra={"level": 2})
    context = {"t": ticket, "unsaved": Ticket(), "flag": Flag("test.flag"), "quoted": '"><b>&amp;'}
    attributes = render(f"<p {{% dref_attr {arguments} %}}>", **context).attributes
    assert {name: text for name, text in attributes.items() if not name.startswith("data-dref-")} == expected


def test_stored_value_is_not_in_the_page():
    assert "secret" not in render('<p {% dref_attr t.note "class" True="noted" %}>', t=saved(note="secret")).html


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ('t.status "class"', "value=text"),
        ('t.status "class" "badge"', "value=text"),
        ('t.status class new="a"', "quoted name"),
        ('t.status "class" new="a" "b"', "value=text"),
        ('t.status "class" new="a" "new"="b"', "twice"),
        ('t.status "onclick" new="go()"', "cannot set 'onclick'.*dref_block"),
        ('t.status "classid" new="a"', "cannot set 'classid'"),
        ('t.title "class" new="a"', "Ticket.title is not live"),
    ],
)
def test_mistake_raises(arguments, message):
    with pytest.raises(TemplateSyntaxError, match=message):
        render(f"<p {{% dref_attr {arguments} %}}>", t=saved())


def test_script_allows_the_same_attributes():
    assert f"/^({ALLOWED.pattern})$/" in (ROOT / "dref_django/static/dref_django/dref-attributes.js").read_text()
