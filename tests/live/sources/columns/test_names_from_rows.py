"""A template can still take the name of a ref from a live row, in the way that the error describes."""

import re

import pytest
from django.template import TemplateSyntaxError, engines

from tests.live.sources.columns.models import Agent
from tests.live.sources.columns.saved_rows import saved

NAME = "test.waiting"
every_tag = pytest.mark.parametrize(
    "tag",
    [
        "{% dref X %}",
        "{% dref_progress X max=9 %}",
        "{% dref_flag X %}{% enddref_flag %}",
        "{% dref_block X %}{% enddref_block %}",
    ],
)


def render(source):
    ticket = saved(note=NAME, extra={"counter": NAME}, agent=saved(Agent))
    ticket.agent.waiting_name = NAME
    return engines["django"].from_string("{% load dref %}" + source).render({"t": ticket})


def assert_watches_the_ref(with_tag, tag):
    html = render(with_tag + tag.replace("X", "name") + "{% endwith %}")
    assert NAME in html
    assert "dref.column" not in html


@every_tag
@pytest.mark.parametrize("variable", ["t.agent.waiting_name", "t.note.lower"])
def test_remedy_in_the_error_works(tag, variable):
    with pytest.raises(TemplateSyntaxError) as error:
        render(tag.replace("X", variable))
    (with_tag,) = re.findall("{% with .*? %}", str(error.value))
    assert_watches_the_ref(with_tag, tag)


@every_tag
def test_remedy_works_for_a_listed_json_column(tag):
    assert_watches_the_ref("{% with name=t.extra.counter %}", tag)
