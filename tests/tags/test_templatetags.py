"""`{% load dref %}`: values on pages that the server renders."""

import asyncio
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from html import unescape
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import AnonymousUser, User
from django.contrib.staticfiles.management.commands import collectstatic
from django.core.management import call_command
from django.template import Context, RequestContext, Template, TemplateSyntaxError
from django.test import RequestFactory
from django.urls import set_script_prefix
from django.utils.functional import SimpleLazyObject

from dref_django import Counter, DRef, Flag, backends, transaction
from dref_django.refs import base
from dref_django.testing import isolate
from tests.fields.shop.models import Article
from tests.settings import NOWHERE_REDIS
from tests.support.as_page import as_page
from tests.support.patience import PATIENCE

EMPTY = "\N{EN DASH}"
STATIC = Path(__file__).parents[2] / "dref_django" / "static"


@dataclass(frozen=True)
class Forecast:
    city: str
    degrees: dict[str, float]


@pytest.fixture(autouse=True)
def _isolated(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(base, "LONGEST_BLOCK", PATIENCE)  # also on a busy machine
    with isolate({"BACKEND": "memory", "TIMEOUT": PATIENCE}):
        yield


def rendered(tag: str, **context: Any) -> str:
    html = Template("{% load dref %}{% " + tag + " %}").render(Context(context))
    return re.sub(' data-formats="[^"]*"', "", html)  # test_formats.py is about these


def on_page(tag: str, **context: Any) -> str:
    return as_page(Template("{% load dref %}{% " + tag + " %}"), **context)


class TestValue:
    def test_current_value_stands_in_an_element_that_names_its_ref(self) -> None:
        visits = Counter("tags.visits")
        visits.set(3)
        html = '<dref-value name="tags.visits" data-default="0">3</dref-value>'
        assert rendered('dref "tags.visits"') == rendered("dref visits", visits=visits) == html

    def test_next_page_shows_what_changed(self) -> None:
        visits = Counter("tags.visits")
        assert ">0<" in rendered("dref visits", visits=visits)
        visits.increment()
        assert ">1<" in rendered("dref visits", visits=visits)

    def test_value_name_and_attributes_are_escaped(self) -> None:
        text = DRef[str]('tags."<name>&')
        text.set("<script>alert('1')</script>")
        html = rendered("dref text title=title", text=text, title='"><b>')
        assert "<script" not in html
        assert "<b>" not in html
        assert html.count('"') == 4
        assert unescape(html) == '<dref-value name="tags."<name>&" title=""><b>">' + text.get() + "</dref-value>"

    def test_field_is_a_dotted_path(self) -> None:
        forecast = DRef("tags.forecast", default=Forecast("Oslo", {"noon": 7.0}))
        html = rendered('dref forecast field="degrees.noon"', forecast=forecast)
        assert html.startswith('<dref-value name="tags.forecast" ')
        assert html.endswith(' field="degrees.noon">7.0</dref-value>')
        assert f">{EMPTY}<" in rendered('dref forecast field="degrees.night"', forecast=forecast)

    def test_field_leads_into_lists_too(self) -> None:
        scores = DRef("tags.scores", default=[{"name": "Ann"}])
        assert ">Ann<" in rendered('dref scores field="0.name"', scores=scores)
        assert f">{EMPTY}<" in rendered('dref scores field="1.name"', scores=scores)

    @pytest.mark.parametrize(
        ("value", "options", "shown"),
        [
            (True, "", "on"),
            (False, "", "off"),
            (True, 'on="closed" off="open"', "closed"),
            (1234567, "", "1234567"),
            (1234567, 'format="number"', "1,234,567"),
            (2**60, 'format="number"', "1,152,921,504,606,846,976"),
            (1234.5, 'format="number"', "1,234.5"),
            (3.0, "", "3.0"),
            ("", "", EMPTY),
            ("", 'empty="nobody"', "nobody"),
            ("words", 'format="number"', "words"),
            ({"a": [1, None]}, "", '{"a":[1,null]}'),
        ],
    )
    def test_display(self, value: object, options: str, shown: str) -> None:
        ref = DRef[object]("tags.value")
        ref.set(value)
        html = rendered(f"dref ref {options}", ref=ref)
        assert unescape(html.partition(">")[2]).removesuffix("</dref-value>") == shown

    def test_options_reach_the_element_so_that_the_page_shows_the_same(self) -> None:
        html = rendered('dref flag on="closed" off="open" class_="big" aria_live="polite"', flag=Flag("tags.flag"))
        assert html == (
            '<dref-value name="tags.flag" data-default="false" '
            'on="closed" off="open" class="big" aria-live="polite">open</dref-value>'
        )

    def test_absent_value_is_the_default_or_a_dash(self) -> None:
        assert ">some<" in rendered("dref ref", ref=DRef("tags.absent", default="some"))
        assert f">{EMPTY}<" in rendered("dref ref", ref=DRef[str]("tags.unset"))
        assert f">{EMPTY}<" in rendered('dref "tags.nowhere.declared"')

    def test_value_that_does_not_fit_its_type_is_a_dash(self, caplog: pytest.LogCaptureFixture) -> None:
        DRef[object]("tags.typed").set("text")
        forecast = DRef("tags.typed", default=Forecast("Oslo", {}))
        assert f">{EMPTY}<" in on_page("dref forecast", forecast=forecast)
        assert "tags.typed" in caplog.text

    async def test_async_view_is_not_blocked_and_later_pages_show_the_value(self) -> None:
        visits = Counter("tags.visits")
        await visits.aset(5)
        async with asyncio.timeout(PATIENCE):
            while ">5<" not in (html := rendered("dref visits", visits=visits)):
                assert ">0<" in html
                await asyncio.sleep(0)


class TestRefAsItsValue:
    """Everywhere but in the tags above, a ref in a template is its value."""

    def shown(self, source: str, **context: Any) -> str:
        return Template("{% load dref %}" + source).render(Context(context))

    def test_conditions_see_the_value(self) -> None:
        beta, closed = Flag("tags.beta"), Flag("tags.closed")
        source = "{% if beta and staff %}new{% else %}old{% endif %} {% if not closed %}open{% else %}closed{% endif %}"
        assert self.shown(source, beta=beta, closed=closed, staff=True) == "old open"
        beta.set(True)
        closed.set(True)
        assert self.shown(source, beta=beta, closed=closed, staff=True) == "new closed"

    def test_comparisons_and_filters_see_the_value(self) -> None:
        views = Counter("tags.views")
        source = "{% if views > 3 %}many{% endif %} {{ views }} view{{ views|pluralize }}, next {{ views|add:1 }}"
        views.set(1)
        assert self.shown(source, views=views) == " 1 view, next 2"
        views.set(5)
        assert self.shown(source, views=views) == "many 5 views, next 6"

    def test_attributes_and_loops_are_those_of_the_value(self) -> None:
        forecast = DRef("tags.forecast", default=Forecast("Oslo", {"noon": 7.5}))
        cities = DRef("tags.cities", default=["Oslo", "Bergen"])
        source = "{{ forecast.city }} {{ forecast.degrees.noon }}{% for city in cities %} {{ city }}{% endfor %}"
        assert self.shown(source, forecast=forecast, cities=cities) == "Oslo 7.5 Oslo Bergen"

    def test_transaction_sees_what_it_has_changed(self) -> None:
        views = Counter("tags.views")
        assert self.shown("{{ views }}", views=views) == "0"
        with transaction():
            views.set(3)
            assert self.shown("{{ views }}", views=views) == "3"

    def test_tags_in_a_block_and_what_is_around_them_do_not_disturb_each_other(self) -> None:
        flag, views = Flag("tags.flag", default=True), Counter("tags.views")
        source = "{% dref_flag flag %}{{ views }}{% dref views %}{% if flag %}on{% endif %}{% enddref_flag %}"
        inner = '0<dref-value name="tags.views" data-default="0">0</dref-value>on'
        html = f'<dref-flag name="tags.flag" data-default="true">{inner}</dref-flag>'
        assert self.shown(source, flag=flag, views=views) == html

    def test_tag_refuses_the_value_that_a_filter_has_made_of_a_ref(self) -> None:
        with pytest.raises(TemplateSyntaxError, match="takes a ref or its name, not 0"):
            self.shown("{% with v=views|add:0 %}{% dref v %}{% endwith %}", views=Counter("tags.views"))

    async def test_async_view_is_not_blocked(self) -> None:
        beta = Flag("tags.beta")
        await beta.aset(True)
        async with asyncio.timeout(PATIENCE):
            while self.shown("{% if beta %}new{% endif %}", beta=beta) != "new":  # noqa: ASYNC110
                await asyncio.sleep(0)


class TestFlag:
    def block(self, tag: str, **context: Any) -> str:
        source = "{% load dref %}{% dref_flag " + tag + " %}<b>{{ text }}</b>{% enddref_flag %}"
        return Template(source).render(Context(context))

    def test_content_is_hidden_while_the_flag_is_off(self) -> None:
        flag = Flag("tags.flag")
        assert (
            self.block("flag", flag=flag, text="<")
            == '<dref-flag name="dref.flag:tags.flag" hidden><b>&lt;</b></dref-flag>'
        )
        flag.set(True)
        assert self.block("flag", flag=flag) == '<dref-flag name="dref.flag:tags.flag"><b></b></dref-flag>'

    def test_content_for_off_is_hidden_while_it_is_on(self) -> None:
        flag = Flag("tags.flag")
        shown = '<dref-flag name="dref.flag:tags.flag" when="off" class="calm"><b></b></dref-flag>'
        assert self.block('flag when="off" class_="calm"', flag=flag) == shown
        flag.set(True)
        assert " hidden>" in self.block('flag when="off"', flag=flag)

    @pytest.mark.parametrize(("value", "is_on"), [(0, False), (2, True), ("", False), ([], False), ({"a": 0}, True)])
    def test_empty_values_are_off(self, value: object, is_on: bool) -> None:
        ref = DRef[object]("tags.value")
        ref.set(value)
        assert (" hidden>" not in self.block("ref", ref=ref)) is is_on

    def test_field_decides(self) -> None:
        ref = DRef[object]("tags.value")
        ref.set({"beta": True})
        assert self.block('ref field="beta"', ref=ref).startswith('<dref-flag name="tags.value" field="beta"><b>')
        assert " hidden>" in self.block('ref field="gamma"', ref=ref)

    def test_another_when_is_refused(self) -> None:
        with pytest.raises(TemplateSyntaxError, match="'on' or 'off'"):
            self.block('flag when="never"', flag=Flag("tags.flag"))


class TestOtherElements:
    def test_value_has_a_second_name(self) -> None:
        assert rendered('dref_value "tags.a" empty="?"') == '<dref-value name="tags.a" empty="?">?</dref-value>'

    def test_chart_holds_the_value_for_pages_without_javascript(self) -> None:
        visits = Counter("tags.visits")
        visits.set(1234)
        tag = 'dref_chart visits window="5m" label="Visits" format="number" class_="tall"'
        assert rendered(tag, visits=visits) == (
            '<dref-chart name="tags.visits" data-default="0" '
            'window="5m" label="Visits" format="number" class="tall">1,234</dref-chart>'
        )

    def test_status_is_a_live_region_with_words_of_its_own(self) -> None:
        assert rendered('dref_status "off" connected="da" reconnecting="weg seit {since}" class_="x"') == (
            '<dref-status role="status" connected="da" reconnecting="weg seit {since}" class="x">off</dref-status>'
        )


class TestBackEndDown:
    @pytest.fixture(autouse=True)
    def _down(self, settings: Any) -> Iterator[None]:
        settings.DREF_BACKEND = {"BACKEND": "redis", "TIMEOUT": 0.5, "OPTIONS": {"URL": NOWHERE_REDIS}}
        backends.reset()
        yield
        backends.reset()

    def test_page_shows_no_defaults_and_does_not_wait_for_each(self) -> None:
        visits, flag = Counter("tags.visits", default=7), Flag("tags.flag")
        started = time.monotonic()
        for _ in range(50):
            assert f">{EMPTY}<" in on_page("dref visits", visits=visits)
            assert f">{EMPTY}<" in on_page("dref flag", flag=flag)
            assert f">{EMPTY}<" in on_page('dref "tags.undeclared"')
        assert time.monotonic() - started < 40, "one wait per tag would take 75"

    async def test_async_view_shows_no_defaults(self) -> None:
        assert f">{EMPTY}<" in on_page("dref visits", visits=Counter("tags.visits", default=7))


class TestScript:
    def test_script_is_a_module_that_knows_the_websocket(self) -> None:
        start = '<script type="module" src="/static/dref_django/dref.js" data-dref-url="/dref/ws/" '
        assert rendered("dref_script").startswith(start)

    def test_page_names_the_hashed_file_of_every_module(self, settings: Any, tmp_path: Path) -> None:
        manifest = {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}
        settings.STATIC_ROOT, settings.STORAGES = tmp_path, {"staticfiles": manifest}
        settings.STATICFILES_DIRS = [STATIC]
        settings.STATICFILES_FINDERS = ["django.contrib.staticfiles.finders.FileSystemFinder"]
        call_command(collectstatic.Command(), interactive=False, verbosity=0)
        html = rendered('dref_script nonce="a"')
        for module in STATIC.glob("dref_django/dref-*.js"):
            assert re.search(rf'data-{module.stem}="/static/dref_django/{module.stem}\.\w{{12}}\.js"', html)
            assert not re.search(r"""(from|import)[ (]+["']\./dref""", module.read_text())
        assert html.count("<link") == html.count('.js" nonce="a">') - 1 == 6

    def test_url_is_the_settings_below_the_script_prefix(self, settings: Any) -> None:
        settings.DREF_LIVE = {"URL": "/live/"}
        set_script_prefix("/shop/")
        try:
            assert 'data-dref-url="/shop/live/"' in rendered("dref_script")
        finally:
            set_script_prefix("/")

    def test_pages_are_told_where_server_sent_events_are(self, settings: Any) -> None:
        settings.DREF_LIVE = {"URL": "", "EVENTS_URL": "/events/"}
        tag = rendered("dref_script")
        assert 'data-dref-url=""' in tag
        assert 'data-dref-events-url="/events/"' in tag
        assert 'data-dref-events="/static/dref_django/dref-events.js"' in tag

    def test_nonce_comes_from_the_argument_django_or_django_csp(self) -> None:
        request = RequestFactory().get("/")
        assert "nonce" not in rendered("dref_script", request=request)
        assert 'nonce="a"' in rendered('dref_script nonce="a"', csp_nonce="b")
        assert 'nonce="b"' in rendered("dref_script", csp_nonce="b")
        request.csp_nonce = "c"  # type: ignore[attr-defined]
        assert 'nonce="c"' in rendered("dref_script", request=request)

    def test_nonce_that_nothing_has_used_yet_is_found(self) -> None:
        class LazyNonce(SimpleLazyObject):  # type: ignore[type-arg]
            def __bool__(self) -> bool:
                return False  # as in Django 6, until it is turned into text

        assert 'nonce="d"' in rendered("dref_script", csp_nonce=LazyNonce(lambda: "d"))


class TestIfFlag:
    TEMPLATE = "{% load dref %}{% if_flag flag %}new{% else %}old{% endif_flag %}"

    def shown(self, user: int | None, flag: object = "tags.checkout", template: str = TEMPLATE) -> str:
        request = RequestFactory().get("/")
        request.user = AnonymousUser() if user is None else User(pk=user)
        return Template(template).render(RequestContext(request, {"flag": flag}))

    def test_shows_each_visitor_one_of_two(self) -> None:
        checkout = Flag("tags.checkout")
        checkout.roll_out(users=[7])
        assert [self.shown(user) for user in (7, 8, None)] == ["new", "old", "old"]
        assert self.shown(7, checkout) == "new"
        assert self.shown(8, template=self.TEMPLATE.replace("{% else %}old", "")) == ""
        checkout.set(True)
        assert self.shown(8) == "new"

    def test_live_flag_is_that_of_the_visitor(self) -> None:
        checkout = Flag("tags.checkout")
        template = "{% load dref %}{% dref_flag flag %}new{% enddref_flag %}"
        assert self.shown(7, checkout, template) == '<dref-flag name="dref.flag:tags.checkout" hidden>new</dref-flag>'
        checkout.roll_out(users=[7])
        assert self.shown(7, checkout, template) == '<dref-flag name="dref.flag:tags.checkout">new</dref-flag>'
        assert self.shown(8, checkout, template) == '<dref-flag name="dref.flag:tags.checkout" hidden>new</dref-flag>'

    def test_flag_of_a_row_is_the_same_for_everybody(self) -> None:
        article = Article(featured=True)
        assert self.shown(7, article.featured) == "new"
        assert self.shown(7, Flag("tags.signup", True)) == "new"

    def test_without_a_request_only_what_holds_for_everybody_counts(self) -> None:
        checkout = Flag("tags.checkout")
        checkout.roll_out(percent=99)
        assert Template(self.TEMPLATE).render(Context({"flag": checkout})) == "old"
        checkout.set(True)
        assert Template(self.TEMPLATE).render(Context({"flag": checkout})) == "new"

    @pytest.mark.parametrize("tag", ["if_flag", 'if_flag "a" "b"', "if_flag missing"])
    def test_wrong_arguments_are_named(self, tag: str) -> None:
        with pytest.raises(TemplateSyntaxError, match="a flag or its name"):
            Template("{% load dref %}{% " + tag + " %}{% endif_flag %}").render(Context())
