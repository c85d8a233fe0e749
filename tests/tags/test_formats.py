"""What `{% dref %}` writes for each kind of value. tests/browser/tags/test_formats.py follows it through changes."""

import enum
import html
import json
import re
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, TypedDict

import msgspec
import pytest
from django.template import Context, Template
from django.utils import timezone, translation
from django.utils.safestring import SafeString

from dref_django import Counter, DRef
from dref_django.templatetags.dref import dref
from dref_django.testing import isolate
from tests.fields.shop.models import Ticket
from tests.support.patience import PATIENCE


@pytest.fixture(autouse=True)
def _isolated(monkeypatch):
    monkeypatch.setattr("dref_django.refs.base.LONGEST_BLOCK", PATIENCE)
    with isolate({"BACKEND": "memory", "TIMEOUT": PATIENCE}):
        yield


def element(ref, options=""):
    """Its text, and its formats."""
    written = Template(f"{{% load dref %}}{{% dref ref {options} %}}").render(Context({"ref": ref}))
    formats = re.search('data-formats="(.*?)"', written)
    return html.unescape(re.search(">(.*)<", written)[1]), formats and json.loads(html.unescape(formats[1]))


class Line(NamedTuple):
    price: Annotated[Decimal, "net"] | None


class Basket(TypedDict):
    lines: list[Line]


class Invoice(msgspec.Struct, rename="camel"):
    grand_total: Decimal


class Word(enum.StrEnum):
    TEA = "tea"


class Rights(enum.IntFlag):
    READ = 1
    WRITE = 2


class Spoken(enum.Enum):
    ONE = 1

    def __str__(self):
        return "the first"


@pytest.mark.django_db
def test_choice_of_a_model_field_is_its_label():
    ticket = Ticket.objects.create(title="a", state="done")
    assert element(ticket.state) == (
        "Closed",
        {"labels": [["new", "Just opened"], ["held", "Waiting"], ["done", "Closed"]]},
    )


@pytest.mark.parametrize(("member", "text"), [(Word.TEA, "tea"), (Rights(3), "3"), (Spoken.ONE, "the first")])
def test_enum_without_labels_is_printed_as_django_prints_it(member, text):
    assert element(DRef("test.enum", default=member))[0] == text == Template("{{ a }}").render(Context({"a": member}))


@pytest.mark.parametrize(
    ("type_", "field"),
    [(Decimal, ""), (Basket, "lines.0.price"), (dict[str, Line] | None, "a.price"), (Invoice, "grandTotal")],
)
def test_declared_type_gives_the_formats_before_there_is_a_value(type_, field):
    formats = element(DRef("test.typed", type=type_), f'field="{field}"')[1]
    assert formats == {"numbers": [".", "", 0], "strings": "numbers"}


def test_elements_carry_no_formats_that_their_values_cannot_need():
    with translation.override("en"):
        for ref in (Counter("test.count"), DRef[str]("test.text"), DRef("test.size", type=Literal["S", "M"])):
            assert element(ref)[1] is None


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (Decimal("NaN"), "NaN"),
        (float("-inf"), "-Infinity"),
        (datetime.max.replace(tzinfo=UTC), "9999-12-31T23:59:59.999999+00:00"),
    ],
)
def test_value_that_django_cannot_print_does_not_fail_the_page(value, text):
    with timezone.override("Asia/Tokyo"):
        assert element(DRef("test.odd", default=value), 'format="number"')[0] == text


def test_field_finds_the_keys_and_positions_that_the_page_sees():
    ref = DRef("test.parts", default={7: {Decimal("2.50"), Decimal("1.50")}})
    with translation.override("de"):
        assert element(ref, 'field="7.0"')[0] == "1,50"


def test_function_follows_the_active_language():
    with translation.override("de"):
        assert ">12.347,60<" in dref(DRef("test.price", default=Decimal("12347.60")), format="number")


def test_safe_string_is_a_text_like_any_other():
    ref = DRef("test.safe", codec="pickle")
    ref.set(SafeString("<b>"))
    assert ">&lt;b&gt;<" in dref(ref)
