"""Django's plain filters on live values: the page gets the text that `{{ }}` would print."""

from datetime import UTC, datetime, timedelta
from datetime import timezone as fixed_zone
from decimal import Decimal

import pytest
from django import template
from django.template import TemplateSyntaxError, engines
from django.utils import timezone, translation

from dref_django import Counter, DRef, Series
from dref_django.live.rendering import filters
from tests.live.sources.columns.models import Ticket
from tests.live.sources.columns.pages import render, run, watching
from tests.live.sources.columns.saved_rows import saved

MOMENT = datetime(2026, 7, 1, 22, 30, tzinfo=UTC)
CHAINS = {
    Decimal("1234.567"): ["floatformat:2", "floatformat:'2g'", "floatformat:0|intcomma", "localize", "unlocalize"],
    MOMENT: ["date:'D H:i'", "date", "time", "timezone:'Asia/Tokyo'", "utc|date:'H'", "localtime"],
    1200000: ["intword", "filesizeformat", "add:1", "add:amount", "get_digit:7", "stringformat:'09d'", "divisibleby:3"],
    1: ["pluralize", "pluralize:'y,ies'", "apnumber"],
    False: ["yesno", "yesno:_('yes,no')", "default:'none'", "default_if_none:'none'"],
    "<b>it's 1-800-FUN</b> now": [
        *["addslashes", "capfirst", "center:40", "cut:' '", "length", "ljust:40", "rjust:40", "lower", "upper"],
        *["phone2numeric", "slice:':4'", "slugify", "striptags", "title", "truncatechars:9", "truncatewords:1"],
        *["wordcount", "wordwrap:5", "first", "last"],
    ],
    ("a", "<b>"): ["join:', '"],
}


@pytest.fixture(autouse=True)
def _humanize(settings):
    (engine,) = settings.TEMPLATES
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "django.contrib.humanize"]
    settings.TEMPLATES = [{**engine, "OPTIONS": {"builtins": ["django.contrib.humanize.templatetags.humanize"]}}]


def test_every_plain_filter_is_tried():
    tried = {step.split(":")[0] for chains in CHAINS.values() for chain in chains for step in chain.split("|")}
    assert tried | {"ordinal"} == filters.PLAIN.keys()


@pytest.mark.asyncio
@pytest.mark.parametrize(("language", "zone"), [("de", "Europe/Berlin"), ("en", fixed_zone(timedelta(hours=-3)))])
async def test_page_gets_what_django_prints(language, zone):
    for number, (value, chains) in enumerate(CHAINS.items()):
        ref = DRef(f"test.{number}")
        await ref.aset(value)
        with translation.override(language), timezone.override(zone):
            elements = [render(f"{{% dref ref|{chain} %}}", ref=ref, amount=5) for chain in chains]
            printed = [render(f"{{{{ value|{chain} }}}}", value=value, amount=5).text for chain in chains]
        assert [each.text for each in elements] == printed
        async with watching(*elements) as client:
            for element, text in zip(elements, printed, strict=True):
                await client.until(element.key, text)


@pytest.mark.asyncio
async def test_filters_follow_a_column_and_its_label(database):
    ticket = await run(Ticket.objects.create)
    with translation.override("de"), timezone.override("Europe/Berlin"):
        sources = ["t.total|floatformat:2", "t.due|date:'D H:i'", "t.get_status_display|upper", "t.status|upper"]
        elements = [render(f"{{% dref {each} %}}", t=ticket) for each in sources]
    assert [each.text for each in elements] == ["0,00", "", "WAITING", "NEW"]
    async with watching(*elements) as client:
        await run(Ticket.objects.update, total=Decimal("2.555"), due=MOMENT, status="yes")
        for element, text in zip(elements, ["2,56", "Do 00:30", "JA", "YES"], strict=True):
            await client.until(element.key, text)
        await run(Ticket.objects.all().delete)
        await client.until(elements[0].key, None)


@pytest.mark.asyncio
async def test_server_that_does_not_know_the_ref_gets_its_type():
    element = render("{% dref ref|date:'Y' %}", ref=DRef("test.when", type=datetime, codec="json"))
    await DRef("test.when", codec="json").aset(MOMENT.isoformat())
    async with watching(element) as client:
        await client.until(element.key, "2026")


@pytest.mark.asyncio
async def test_page_cannot_choose_filters():
    await Counter("test.hits").aset(3)
    element = render("{% dref 'test.hits'|floatformat %}")
    element.attributes["name"] = element.key.replace("~", "~x")
    async with watching(element) as client:
        await client.expect("error", code="invalid-value")


@pytest.mark.asyncio
async def test_filters_follow_the_total_of_a_series():
    revenue = Series("test.revenue")
    element = render("{% dref revenue|floatformat:'2g' window='1h' %}", revenue=revenue)
    assert element.text == "0.00"
    async with watching(element) as client:
        await revenue.aadd(1234.5)
        await client.until(element.key, "1,234.50")


def test_options_that_have_no_effect_are_reported(caplog):
    render("{% dref r format='.2f' %}{% dref r|upper on='yes' %}", r=DRef("test.r", 1.5))
    assert ["floatformat" in caplog.messages[0], "ignores on=" in caplog.messages[1]] == [True, True]


def test_filter_applies_to_the_field_and_to_the_default():
    element = render("{% dref ref|floatformat:1 field='mean' %}", ref=DRef("test.stats", {"mean": 2.25}))
    assert (element.text, element.attributes["data-default"]) == ("2.3", '"2.3"')


def test_text_that_a_filter_marks_as_safe_is_escaped():
    assert "&lt;b&gt;" in render("{% dref r|join:', ' %}", r=DRef("test.r", ["<b>"])).html


def test_switches_of_the_template_apply():
    with translation.override("de"):
        assert render("{% localize off %}{% dref r|default:0 %}{% endlocalize %}", r=DRef("test.r", 1.5)).text == "1.5"


def test_markup_of_an_ordinal_is_left_out():
    with translation.override("fr"):
        assert render("{% dref r|ordinal %}", r=DRef("test.r", 1)).text == "1er"


@pytest.mark.parametrize(
    ("argument", "text"),
    [
        ("'test.hits'|intcomma", "1,234"),
        ("'test.hits'|pluralize", "s"),
        ("name|intcomma", "1,234"),
        ("'test.'|add:word|intcomma", "1,234"),
        ("'test.'|add:word", "1234"),
        ("shouted|lower", "1234"),
        ("'TEST.HITS'|lower", "1234"),
        ("'test.hits'|truncatechars:3", "12…"),
        ("missing|default:'test.hits'", "1234"),
        ("missing|default:ref|intcomma", "1,234"),
        ("ref|default_if_none:other", "1234"),
        ("other|neighbour", "1234"),
    ],
)
def test_filters_that_choose_a_ref_come_first(argument, text, monkeypatch):
    ref = DRef("test.hits", 1234)
    library = template.Library()
    library.filter("neighbour", lambda other: ref)
    engine = engines["django"].engine
    monkeypatch.setattr(engine, "template_builtins", [*engine.template_builtins, library])
    context = {"ref": ref, "other": DRef("test.other"), "name": ref.name, "word": "hits", "shouted": "TEST.HITS"}
    assert render(f"{{% dref {argument} %}}", **context).text == text


@pytest.mark.parametrize(
    "source",
    [
        "{% dref ref|safe %}",
        "{% dref ref|upper|linebreaks %}",
        "{% dref t.due|timesince %}",
        "{% dref t.due|naturaltime %}",
        "{% dref ref|add:price %}",
        "{% dref series|safe %}",
        "{% dref_flag t.stock|divisibleby:2 %}{% enddref_flag %}",
        "{% dref_progress ref|floatformat %}",
    ],
)
def test_other_filters_raise_and_name_a_block(source):
    with pytest.raises(TemplateSyntaxError, match="dref_block"):
        render(source, ref=DRef("test.text", "x"), t=saved(), price=Decimal(1), series=Series("test.sales"))


@pytest.mark.asyncio
async def test_page_keeps_a_translated_default_in_its_own_language():
    ref = DRef("test.answer", translation.gettext_lazy("Yes"))
    with translation.override("de"):
        elements = [render("{% dref ref %}", ref=ref), render("{% dref ref|upper %}", ref=ref)]
    assert [each.attributes["data-default"] for each in elements] == ['"Ja"', '"JA"']
    async with watching(*elements) as client:
        await ref.aset("Sure")
        await client.until(elements[0].key, "Sure")
        await ref.adelete()
        for element in elements:
            await client.until(element.key, None)  # for which the page shows its data-default


@pytest.mark.parametrize("chain", ["naturaltime", "linebreaks", "timesince"])
def test_other_filter_on_the_name_of_a_declared_ref_raises(chain):
    ref = DRef("test.seen", MOMENT)
    with pytest.raises(TemplateSyntaxError, match="pass the ref object to both"):
        render(f"{{% dref '{ref.name}'|{chain} %}}")
    assert render("{% dref 'test.even'|divisibleby:2 %}", ref=Counter("test.even", 4)).text == "True"


@pytest.mark.parametrize("chain", ["timesince", "timeuntil", "naturaltime", "naturalday", "linebreaks"])
@pytest.mark.parametrize("subject", ["t.due", "'test.seen'"])
def test_only_filters_that_depend_on_the_clock_recommend_a_timed_block(subject, chain):
    with pytest.raises(TemplateSyntaxError) as raised:
        render(f"{{% dref {subject}|{chain} %}}", t=Ticket(pk=1), ref=DRef("test.seen", MOMENT))
    assert ("{% dref_block every=60 %}" in str(raised.value)) == (chain != "linebreaks")


def test_naturaltime_on_a_ref_is_not_ignored_silently(caplog):
    render("{% dref last_seen|naturaltime %}", last_seen=DRef("test.seen", MOMENT))
    assert "{% dref_block every=60 %}" in caplog.text
