"""A template asks a flag for its visitor, and `get()` and `peek()` ask it for everybody."""

from datetime import UTC, datetime

import pytest
from django.contrib.auth.models import User
from django.core.cache import cache
from django.http import HttpResponse
from django.template import Context, RequestContext, Template
from django.test import RequestFactory
from django.views.decorators.cache import cache_page

from dref_django import DRef, transaction
from dref_django.refs.base import undeclared
from dref_django.rollouts.testing import override_flag

TESTER, OTHER = 1, 2
IF = "{% if flag %}new{% endif %}"
CHECKS = [
    IF,
    "{% if not flag %}{% else %}new{% endif %}",
    "{{ flag|yesno:'new,' }}",
    "{% if features.flag %}new{% endif %}",
    "{% with same=flag %}{% if same %}new{% endif %}{% endwith %}",
    "{% if_flag flag %}new{% endif_flag %}",
]


@pytest.fixture(autouse=True)
def _empty_cache():
    cache.clear()
    yield
    cache.clear()


def request_of(pk):
    request = RequestFactory().get("/")
    request.user = User(pk=pk)
    return request


def render(text, flag, pk):
    context = RequestContext(request_of(pk), {"flag": flag, "features": {"flag": flag}})
    return Template("{% load cache dref %}" + text).render(context)


@pytest.mark.parametrize("text", CHECKS)
def test_template_agrees_with_on(checkout, text):
    checkout.roll_out(users=[TESTER])
    assert [render(text, checkout, pk) for pk in (TESTER, OTHER)] == ["new", ""]
    with override_flag(checkout, on=False):
        assert render(text, checkout, TESTER) == ""
    checkout.set(False)
    assert render(text, checkout, TESTER) == ""


def test_peek_and_get_in_a_template_mean_everybody(checkout):
    checkout.roll_out(users=[TESTER])
    assert render("{{ flag }} {{ flag.peek }} {{ flag.get }}", checkout, TESTER) == "True False False"


@pytest.mark.parametrize("text", CHECKS)
def test_cached_fragment_is_rendered_for_everybody(checkout, text):
    text = "{% cache 60 menu %}" + text + "{% endcache %}"
    checkout.roll_out(users=[TESTER])
    assert [render(text, checkout, pk) for pk in (TESTER, OTHER)] == ["", ""]
    cache.clear()
    checkout.roll_out(percent=100)
    assert render(text, checkout, OTHER) == "new"


def test_with_brings_no_visitors_result_into_a_cached_fragment(checkout):
    checkout.roll_out(users=[TESTER])
    text = "{% with same=flag %}{% cache 60 menu %}{{ same }}{% endcache %} {{ same }}{% endwith %}"
    assert [render(text, checkout, pk) for pk in (TESTER, OTHER)] == ["False True", "False False"]


def test_if_flag_in_a_cached_fragment_is_logged(checkout, caplog):
    checkout.roll_out(users=[TESTER])
    text = "{% load cache dref %}{% cache 60 menu %}{% if_flag flag %}{% endif_flag %}{% endcache %}"
    template = Template(text)
    template.origin.template_name = "logged.html"
    template.render(RequestContext(request_of(TESTER), {"flag": checkout}))
    assert "logged.html. Move it outside" in caplog.text


@pytest.mark.parametrize("text", CHECKS)
def test_shared_block_is_rendered_for_everybody(checkout, text):
    checkout.roll_out(users=[TESTER])
    assert ">new<" in render("{% dref_block %}" + text + "{% enddref_block %}", checkout, TESTER)
    assert ">new<" not in render("{% dref_block shared=True %}" + text + "{% enddref_block %}", checkout, TESTER)


def test_cache_page_stores_no_visitors_result(checkout):
    @cache_page(60)
    def view(request):
        return HttpResponse(Template(IF).render(RequestContext(request, {"flag": checkout})))

    checkout.roll_out(users=[TESTER])
    assert [view(request_of(pk)).text for pk in (TESTER, OTHER, TESTER)] == ["new", "", "new"]


def answers(flag, call):
    """What code without a visitor gets, however it asks."""
    found = [call(flag, "get"), call(flag, "get", max_staleness=60), call(flag, "peek"), str(flag) == "True"]
    found.append(Template(IF).render(Context({"flag": flag, "request": "a row"})) == "new")
    with transaction():
        found += [flag.get(), flag.peek()]
    return set(found)


@pytest.mark.parametrize(
    ("rules", "is_on"),
    [
        ({"percent": 100}, True),
        ({"percent": 100, "staff": True, "start": datetime(2020, 1, 1, tzinfo=UTC)}, True),
        ({"percent": 99}, False),
        ({"percent": 100, "exclude_users": [OTHER]}, False),
        ({"percent": 100, "where": {"plan": "pro"}}, False),
        ({"percent": 100, "until": datetime(2020, 1, 1, tzinfo=UTC)}, False),
    ],
)
def test_without_a_visitor_it_is_on_only_if_nobody_is_left_out(checkout, call, rules, is_on):
    checkout.roll_out(**rules)
    assert answers(checkout, call) == {is_on}
    checkout.set(not is_on)
    assert answers(checkout, call) == {not is_on}


def test_damaged_rules_make_no_reader_raise(checkout, call):
    undeclared(DRef(), checkout.rollout.name).set("10 %")
    assert answers(checkout, call) == {False}
    assert render(IF, checkout, TESTER) == ""


def test_toggle_turns_off_a_rollout_that_has_reached_everybody(checkout, call):
    checkout.roll_out(percent=100)
    assert [call(checkout, "toggle") for _ in range(3)] == [False, True, False]
