"""What elements carry besides the name, the progress bar, and tags that cannot work where they stand."""

import json
import re
from datetime import timedelta
from decimal import Decimal
from html import unescape

import msgspec
import pytest
from django.template import Context, Template, TemplateSyntaxError

from dref_django import Counter, DRef, Flag
from dref_django.refs import base
from dref_django.rollouts.flag import flag_for
from dref_django.tags.mistakes import warn_once
from dref_django.testing import isolate
from tests.support.patience import PATIENCE


@pytest.fixture(autouse=True)
def _isolated(monkeypatch, settings):
    monkeypatch.setattr(base, "LONGEST_BLOCK", PATIENCE)
    settings.DREF_BACKENDS = {"fast": {"BACKEND": "memory", "KEY_PREFIX": "fast"}}
    warn_once.cache_clear()
    with isolate({"BACKEND": "memory", "TIMEOUT": PATIENCE}):
        yield


def rendered(source, **context):
    return Template("{% load dref %}" + source).render(Context(context))


def attributes(html):
    return {name: unescape(value) for name, value in re.findall(r'([\w-]+)="([^"]*)"', html)}


@pytest.mark.parametrize("ref", ["hits", '"carried.hits" using="fast"'])
@pytest.mark.parametrize("tag", ["dref %s", "dref_chart %s", "dref_progress %s", "dref_flag %s %%}{%% enddref_flag"])
def test_every_tag_carries_the_back_end_and_the_default(tag, ref):
    found = attributes(rendered("{% " + tag % ref + " %}", hits=Counter("carried.hits", 7, using="fast")))
    assert (found["name"], found["data-using"], found["data-default"]) == ("carried.hits", "fast", "7")
    assert found["data-ticket"]
    assert "using" not in found


@pytest.mark.parametrize(
    ("default", "field", "carried"),
    [
        ("secret", "", "true"),
        (1234, "", "true"),
        ("", "", "false"),
        ({"key": "secret"}, "", "true"),
        ({"key": "secret", "other": "secret"}, "key", '{"key":true}'),
    ],
)
def test_flag_without_a_watch_token_carries_only_whether_the_default_is_on(default, field, carried):
    key = DRef("carried.key", default)
    found = attributes(rendered("{% dref_flag key field=field %}on{% enddref_flag %}", key=key, field=field))
    assert "data-right" not in found
    assert found["data-default"] == carried


def test_only_the_shown_parts_of_the_default_are_in_the_page():
    job = DRef("carried.job", default={"rows": {"done": 0, "all": 5, "secret": 1}, "token": "x", "log": ["a", "b"]})
    html = rendered('{% dref_progress job field="rows.done" max_field="rows.all" %}', job=job)
    assert json.loads(attributes(html)["data-default"]) == {"rows": {"done": 0, "all": 5}}
    assert json.loads(attributes(rendered('{% dref job field="log.1" %}', job=job))["data-default"]) == {
        "log": {"1": "b"}
    }


@pytest.mark.parametrize(
    ("value", "options", "bar"),
    [
        (42, "", 'max="100" value="42" aria-label="carried.job"'),
        (Decimal("1234.5"), 'max=5000 label="Sales"', 'max="5000" value="1234.5" aria-label="Sales"'),
        ({"n": 1, "of": 4}, 'field="n" max_field="of"', 'max="4" value="1" aria-label="carried.job"'),
        ({"n": 0, "of": 0}, 'field="n" max_field="of"', 'aria-label="carried.job"'),
        ("waiting", "", 'aria-label="carried.job"'),
        (True, "", 'aria-label="carried.job"'),
    ],
)
def test_progress_is_a_bar_without_javascript(value, options, bar):
    job = DRef("carried.job")
    job.set(value)
    assert f"><progress {bar}></progress></dref-progress>" in rendered(f"{{% dref_progress job {options} %}}", job=job)


def test_progress_refuses_a_maximum_that_is_no_number():
    with pytest.raises(TemplateSyntaxError, match="max must be a number, not 'all'"):
        rendered('{% dref_progress "carried.job" max="all" %}')


@pytest.mark.parametrize("content", ["<tr><td>new</td></tr>", "\n <!-- x --> <TD>new", "<option value=1>new</option>"])
def test_flag_around_a_part_of_a_table_leaves_it_out_and_says_so(content, caplog):
    flag, source = Flag("carried.flag"), "{% dref_flag flag %}" + content + "{% enddref_flag %}"
    assert rendered(source, flag=flag) == '<dref-flag name="dref.flag:carried.flag" data-fixed hidden></dref-flag>'
    flag.set(True)
    assert rendered(source, flag=flag).endswith(" data-fixed></dref-flag>" + content)
    (line,) = caplog.messages
    assert "dref_flag 'carried.flag' is wrapped around a <" in line


def test_flag_that_is_not_declared_follows_its_rollout():
    source = '{% dref_flag "carried.undeclared" %}new{% enddref_flag %}'
    assert 'data-may-roll-out="" hidden>' in rendered(source)
    flag_for("carried.undeclared").roll_out(percent=100)
    assert 'data-may-roll-out="">' in rendered(source)


@pytest.mark.parametrize("zero", [Decimal("0.00"), timedelta(0)])
def test_flag_is_off_at_zero_and_without_a_token_leaves_that_to_the_server(zero):
    html = rendered("{% dref_flag fee %}due{% enddref_flag %}", fee=DRef("fee", zero))
    assert " hidden>" in html
    assert attributes(html).items() >= {"name": "dref.part:?:fee", "data-default": "false"}.items()


@pytest.mark.parametrize("is_on", [False, True])
def test_flag_is_off_at_a_struct_with_only_a_tag_and_leaves_that_to_the_server(is_on):
    class NoSale(msgspec.Struct, tag=True):
        pass

    class Sale(msgspec.Struct, tag=True):
        percent: int

    sale = DRef("sale", NoSale(), type=NoSale | Sale)
    if is_on:
        sale.set(Sale(10))
    html = rendered("{% dref_flag sale %}Sale!{% enddref_flag %}", sale=sale)
    assert (" hidden>" not in html) == is_on
    assert attributes(html).items() >= {"name": "dref.part:?:sale", "data-default": "false"}.items()
    assert "Sale<" in rendered('{% dref sale field="type" %}', sale=sale)


def test_flag_takes_a_subclass_with_two_type_parameters():
    class Map[K, V](DRef[dict[K, V]]):
        pass

    assert " hidden>" in rendered("{% dref_flag stock %}some{% enddref_flag %}", stock=Map[str, int]("stock", {}))


def test_flag_on_a_string_of_zeros_is_on():
    html = rendered("{% dref_flag code %}set{% enddref_flag %}", code=DRef("code", "0.00"))
    assert " hidden>" not in html
    assert attributes(html)["name"] == "code"


def test_missing_variable_is_logged(caplog):
    rendered("{% dref misspelt %}")
    assert "Is its variable missing from the context?" in caplog.text
