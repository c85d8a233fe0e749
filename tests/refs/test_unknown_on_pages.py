"""A page shows an unknown value as nothing and is not cached. Everything else raises."""

import html
import json
import re
from contextlib import contextmanager
from inspect import signature
from unittest.mock import patch

import pytest
from django.core.cache import cache
from django.http import HttpResponse
from django.template import Library, defaultfilters, engines
from django.template.response import TemplateResponse
from django.test import Client
from django.urls import path
from django.views.decorators.cache import cache_control, cache_page

from dref_django import DRef, Flag, InvalidValue, Series, Unavailable
from dref_django.backends.retry import NotSent
from dref_django.refs.base import undeclared
from dref_django.streams.hub import get_hub
from tests.backends.deadlines import time_limit
from tests.fields.shop.models import Article
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.scripted import ScriptedBackend

pytestmark = pytest.mark.urls(__name__)

DASH = "\N{EN DASH}"
SESSIONS = "django.contrib.sessions.middleware.SessionMiddleware"
register = Library()
register.simple_tag(lambda price: "free" if price == 0 else "paid", name="compares")
register.simple_tag(lambda price: {5: "cheap"}.get(price, "other"), name="looks_up")
register.simple_tag(lambda: context, name="refs")
context = {}
templates = {}


class Plan:
    def __str__(self):
        return str(context["price"])


def render(text, request=None):
    return engines["django"].from_string("{% load cache dref %}" + text).render(context, request)


def page(request):
    return HttpResponse(render(request.GET["text"], request))


def late_page(request):
    return TemplateResponse(request, engines["django"].from_string(request.GET["text"]), context)


urlpatterns = [
    path("page", page),
    path("public", cache_control(public=True, max_age=600)(page)),
    path("cached", cache_page(600)(page)),
    path("cached-late", cache_page(600)(late_page)),
    path("mail", lambda request: HttpResponse(render(request.GET["text"]))),
    path("row", lambda _: HttpResponse(f"{context['row'].views} views")),
    path("broken", lambda _: 1 / 0),
]


def get(text="", view="page", **options):
    return Client(**options).get(f"/{view}", {"text": text})


def visible(response):
    return re.sub(r"<dref-flag[^>]* hidden>.*?</dref-flag>|<[^>]*>", "", response.text)


@pytest.fixture(autouse=True)
def line(settings):
    options = {
        "builtins": [__name__],
        "loaders": [("django.template.loaders.locmem.Loader", templates)],
    }
    settings.TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": options}]
    settings.MIDDLEWARE = [SESSIONS]
    with installed(ScriptedBackend()) as backend:
        context.update(price=DRef("price", default=5), sale=Flag("sale"), plan=Plan())
        yield backend
    context.clear()
    templates.clear()
    cache.clear()


@contextmanager
def down(line):
    with patch.object(line, "send", side_effect=NotSent), time_limit(line, 0.05):
        yield


@pytest.fixture(params=["outage", "other type"])
def error(request, line):
    """Makes the values unknown, and gives the class of the error."""
    if request.param == "outage":
        with down(line):
            yield Unavailable
    else:
        for name in ("price", "sale"):
            undeclared(DRef(), name).set("9.90")
        yield InvalidValue


def test_no_filter_of_django_makes_up_a_result(error):
    arguments = {name: ':"1"' if takes_argument(each) else "" for name, each in defaultfilters.register.filters.items()}
    assert len(arguments) > 50
    assert get("".join("{{ price|" + name + argument + " }}" for name, argument in arguments.items())).text == ""


def takes_argument(function):
    return sum(each.default is each.empty for each in signature(function).parameters.values()) > 1


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("{{ 1|add:price }}", ""),
        ("{% with p=price|floatformat %}{{ p|default:'free' }}{% endwith %}", ""),
        ("{{ price }}{{ missing|default:'a' }}", "a"),
        ("{{ plan }}", ""),
        ("{% with p=price.peek %}{{ p }}{{ price.peek }}{% endwith %}", ""),
        ("{% dref price empty='free' %}", DASH),
        ("{% dref price|floatformat empty='free' %}", DASH),
        ("{% dref price|default:'free' %}", ""),
        ("{% dref_flag price when='off' %}Sold out{% enddref_flag %}", ""),
        ("{% dref_flag sale %}on{% enddref_flag %}{% dref_flag sale when='off' %}off{% enddref_flag %}", ""),
        ("{% dref_progress price %}", ""),
    ],
)
def test_page_shows_nothing_and_is_not_stored(error, text, shown):
    response = get(text, "public")
    assert visible(response) == shown
    assert {"no-store", "private"} <= set(response["Cache-Control"].split(", "))


def test_only_the_value_is_left_out_of_what_a_filter_gets(error):
    templates["base"] = "{% block main %}for {{ price }} euros{% endblock %}"
    text = "{% extends 'base' %}{% block main %}{{ block.super|upper }}{% endblock %}"
    assert get(text, "cached-late").text == "FOR  EUROS"


@pytest.mark.parametrize(
    ("arguments", "attribute"),
    [
        ('price "title" "Sold out" 5="In stock"', ""),
        ('price "class" "badge" 5="green" None="grey"', ' class="badge"'),
        ('sale "title" False="No sale"', ""),
    ],
)
def test_attribute_is_left_out_until_the_page_gets_a_value(error, arguments, attribute):
    text = get("{% dref_attr " + arguments + " %}").text
    shown, marker = re.fullmatch(r'(.*) data-dref-attr-\S+="(.*)"', text).groups()
    state = json.loads(html.unescape(marker))
    assert shown == attribute
    assert state["position"] == len(state["texts"]) - 1 >= 2  # the server sends only the positions before it


@pytest.mark.parametrize(
    "text",
    [
        "{% if not price %}free{% endif %}",
        "{% if price|default:0 == 0 %}free{% endif %}",
        "{% if_flag sale %}{% endif_flag %}",
        "{% for each in price %}{% empty %}none{% endfor %}",
        "{% firstof price 'free' %}",
        "{{ sale|yesno }}",
        "{% compares price %}",
        "{% looks_up price %}",
        "{% dref price|stringformat:'s'|add:'.hits' %}",
        "{% dref_progress 'done' max=price %}",
        "{% cache 60 a %}{{ price|floatformat }}{% endcache %}",
        "{% cache 60 a %}{{ plan }}{% endcache %}",
        "{% cache 60 a %}{% dref price %}{% endcache %}",
        "{% with p=price %}{% cache 60 a %}{{ p }}{% endcache %}{% endwith %}",
    ],
)
def test_question_or_cached_fragment_raises(error, text):
    with pytest.raises(error):
        get(text)


@pytest.mark.parametrize(
    "text", ["{{ price }}", "{{ price|upper }}", "{% dref price %}", "{% dref_flag sale %}{% enddref_flag %}"]
)
def test_mail_raises_in_a_view_and_in_a_task(error, text, rf):
    for send in (lambda: get(text, "mail"), lambda: render(text), lambda: render(text, rf.get("/"))):
        with pytest.raises(error):
            send()


def test_python_raises_but_not_for_logging(error, call):
    with pytest.raises(error):
        f"{context['price']} euros"
    for method in ("on", "variant"):
        with pytest.raises(error):
            call(context["sale"], method, 7)
    assert str(context["price"]) == ""


def test_error_names_the_flag_and_not_the_entry_of_its_rules(line, call):
    with down(line), pytest.raises(Unavailable, match="no copy of 'sale'") as caught:
        call(context["sale"], "on", 7)
    assert "dref.rollout" not in caught.exconly()


@pytest.mark.django_db
def test_f_string_of_a_row_fails_a_task_but_no_page(line):
    context["row"] = Article.objects.get(pk=Article.objects.create().pk)
    with down(line):
        response = get(view="row")
        with pytest.raises(Unavailable):
            f"{context['row'].views} views"
    assert response.text == " views"
    assert "no-store" in response["Cache-Control"]


@pytest.mark.parametrize("view", ["cached", "cached-late"])
@pytest.mark.parametrize("text", ["{{ price }}", "{{ plan }}"])
def test_blank_does_not_outlive_the_outage(line, settings, view, text):
    settings.MIDDLEWARE = []
    with down(line):
        assert get(text, view).text == ""
    wait_until(lambda: not get_hub(line).has_given_up("price"), "the end of the outage", PATIENCE)
    response = get(text, view)
    assert (response.text, response["Cache-Control"]) == ("5", "max-age=600")


def test_total_of_a_series_is_not_made_up(line):
    context["sales"] = Series("unknown.sales")
    with down(line):
        response = get("{% dref sales empty='none' %}{% dref sales|default:0 %}")
        with pytest.raises(Unavailable):
            render("{% dref sales %}")
    assert visible(response) == DASH
    assert "no-store" in response["Cache-Control"]


def test_missing_value_or_variable_is_not_unknown():
    context["unset"] = DRef[int]("unset")
    text = "{{ unset|default:'a' }}{% dref unset empty='b' %}{% dref missing empty='c' %}"
    response = get("{% cache 60 a %}" + text + "{% endcache %}", "public")
    assert (visible(response), response["Cache-Control"]) == ("abc", "public, max-age=600")


def test_error_page_is_shown(error):
    templates["500.html"] = "{% extends 'base' %}{% block main %}Sorry{% endblock %}"
    templates["base"] = (
        "{% load dref %}{% if_flag 'sale' %}Sale{% endif_flag %}{% block main %}{% endblock %}"
        "{% include 'menu' %}{% dref_flag 'sale' when='off' %}No sale{% enddref_flag %}"
    )
    templates["menu"] = (
        "{% refs as refs %}{% if not refs.price %}free{% endif %}{{ refs.price|default:'free' }}{{ refs.sale|yesno }}"
        "{% for each in refs.price %}{% endfor %}{% if refs.price.get %}paid{% endif %}"
    )
    response = get(view="broken", raise_request_exception=False)
    assert (response.status_code, visible(response)) == (500, "Sorry")
