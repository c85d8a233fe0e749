"""What people type is read as they mean it, or refused with the cause."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from itertools import product
from typing import Literal

import pytest
from django.conf import global_settings
from django.core.exceptions import ValidationError
from django.core.management import call_command
from django.core.validators import MaxValueValidator
from django.utils import timezone, translation
from django.utils.formats import get_format
from hypothesis import example, given
from hypothesis import strategies as st

from dref_django import DRef, InvalidValue
from dref_django.inputs.reader import read_json, read_text, refusals_of
from dref_django.inputs.scalars import scalar_for
from dref_django.testing import isolate
from tests.inputs.shop import Carrier, Contact, Location, Priority, Sale, Shipping, Site
from tests.support.near_valid import altered_text, many_examples


@dataclass
class Window:
    opens: datetime


@pytest.mark.parametrize(
    ("type_", "texts", "value"),
    [
        (Decimal, ["49.90", '"49.90"', " 49.90\r\n", "\ufeff49.90", "+49.90"], Decimal("49.90")),
        (Decimal, ["50"], Decimal(50)),
        (int, ["5", '"5"', " 5 ", "05", "+5", "5.0"], 5),
        (float, ["0.5", ".5", '"0.5"'], 0.5),
        (bool, ["false", "False", "FALSE", "no", "Off", "0"], False),
        (bool, ["true", "True", "yes", "ON", "1"], True),
        (str, ["Hello", '"Hello"'], "Hello"),
        (str, ["", '""'], ""),
        (str, ["two\r\nlines", "two\nlines", '"two\\nlines"'], "two\nlines"),
        (str, ["5"], "5"),
        (str | None, ["null", ""], None),
        (timedelta, ["7200", "2,0h", "02:00:00", '"02:00:00"', "PT2H", '"PT2H"', '"PT7200S"'], timedelta(hours=2)),
        (date, ["2030-12-24", '"2030-12-24"', "12/24/2030"], date(2030, 12, 24)),
        (time, ["18:30"], time(18, 30)),
        (datetime, ["2030-12-24 18:30", "2030-12-24T18:30:00+00:00"], datetime(2030, 12, 24, 18, 30, tzinfo=UTC)),
        (Carrier, ["ups", "UPS", '"UPS"', "united parcel"], Carrier.UPS),
        (Priority, ["2", "high", '"2"'], Priority.HIGH),
        (Literal["a", "A"], ["A"], "A"),
        (list[Decimal], ["[49.90]", '["49.90"]'], [Decimal("49.90")]),
        (dict[Carrier, Decimal], ['{"UPS": 4.50}'], {Carrier.UPS: Decimal("4.50")}),
        (tuple[int, timedelta], ["[1, 60]"], (1, timedelta(minutes=1))),
        (Site, ['{"sale": {"price": 9.90}}'], Site(sale=Sale(Decimal("9.90")))),
        (Location | None, ['{"x": "1"}'], Location(1.0)),
        (
            Shipping,
            ['{"type": "Shipping", "freeFrom": 5, "takes": "1:00:00"}'],
            Shipping(Decimal(5), timedelta(hours=1)),
        ),
        (None, ['{"a": [1, 1.5, null]}'], {"a": [1, 1.5, None]}),
    ],
)
def test_spellings_of_a_value(type_, texts, value):
    with timezone.override(UTC):
        found = [read_text("x", type_, text) for text in texts]
    assert found == [value] * len(texts)
    assert {(type(each), str(each)) for each in found} == {(type(value), str(value))}


@pytest.mark.parametrize(
    ("type_", "text", "message"),
    [
        (int, "1,00", r"^x: .*For example: 42"),
        (int, "1.5", "whole number"),
        (int, "1.000", "two ways"),
        (int, "", "required"),
        (float, "10%", "Enter a number. For example: 0.5"),
        (float, "NaN", "Enter a number"),
        (Decimal, "1,5", "For example: 49.90"),
        (bool, "maybe", "The choices are: true, false"),
        (bool, "none", "The choices are"),
        (bool, '"false"', "expected bool"),
        (timedelta, "2:30", "two ways. For example: 500ms"),
        (timedelta, "3,600", "two ways"),
        (timedelta, "1 2:30", "two ways"),
        (timedelta, "2 days, 12:00", "two ways"),
        (timedelta, "86 400", "two ways"),
        (date, "20301224.0", "For example: 2030-12-24"),
        (Carrier, "fedex", "The choices are: dhl, ups"),
        (Site, '{"Open": false}', r"^x\.Open: Site has no such field. Did you mean 'open'\?"),
        (Site, '{"sale": {"prize": 1}}', r"^x\.sale\.prize: .*'price'"),
        (Site, '{"zzz": 1}', "Its fields are: open, max_items, sale, tags"),
        (Site, '{"max_items": "-1"}', "cannot be negative"),
        (Site, '{"sale": {"until": "soon"}}', r"^x\.sale\.until: Enter a valid date"),
        (Site, "{'open': False}", "not JSON"),
        (list[int], "1, 2", r"not JSON .* For example: \[1, 2\]$"),
        (int, "1,299.50", "Leave out the thousands separator"),
        (Decimal, "1,29.50", "Enter a number"),
        (Decimal, "1.299.00", "Enter a number"),
        (Decimal, "1,299 000", "Enter a number"),
        (list[Contact], '[{"floor": 1}]', r"^x\[0\]\.mail: missing"),
        (Shipping, '{"free_from": 5}', "Did you mean 'freeFrom'"),
        pytest.param(None, "[" * 100_000, "nested deeper", id="deep"),
        pytest.param(int, "9" * 5000, "whole number", id="long"),
    ],
)
def test_refusal_names_the_place_and_the_cause(type_, text, message):
    with pytest.raises(InvalidValue, match=message):
        read_text("x", type_, text)


@pytest.mark.parametrize(
    ("language", "grouping", "text", "value"),
    [
        ("de", False, "49,90", "49.90"),
        ("de", False, "49.90", "49.90"),
        ("de", False, "0.125", "0.125"),
        ("de", False, "1.299", None),
        ("de", True, "1.299", "1299"),
        ("de", True, "1.299,50", "1299.50"),
        ("de", True, "49.90", "49.90"),
        ("de", True, "0.125", None),
        ("en", False, "1.299", "1.299"),
        ("en", True, "1,299.50", "1299.50"),
        ("en", True, "1,5", None),
        ("en", False, "1,299", None),
    ],
)
def test_numbers_follow_the_language_and_are_never_guessed(settings, language, grouping, text, value):
    settings.USE_THOUSAND_SEPARATOR = grouping
    with translation.override(language):
        if value is None:
            with pytest.raises(InvalidValue, match={"de": "mehrdeutig", "en": "two ways"}[language]):
                read_text("x", Decimal, text)
        else:
            assert str(read_text("x", Decimal, text)) == value


@pytest.mark.parametrize("grouping", [False, True])
@pytest.mark.parametrize("language", ["en", "de", "fr", "es", "pt-br", "ja"])
def test_amount_in_another_format_is_read_right_or_rejected(settings, language, grouping):
    settings.USE_THOUSAND_SEPARATOR = grouping
    amounts = {
        1299: ["1,299.00", "1.299,00", "1 299,00", "1\u202f299,00", "1\xa0299.00", "1'299.00"],
        -1234567.125: ["-1.234.567,125"],
        1200000: ["1,200,000", "1.200.000", "1 200 000", "12,00,000"],
    }
    with translation.override(language):
        for amount, texts in amounts.items():
            for type_, text in product((int, float, Decimal), texts):
                with suppress(InvalidValue):
                    assert read_text("x", type_, text) == amount


@pytest.mark.parametrize("grouping", [False, True])
@pytest.mark.parametrize("type_", [Decimal, float])
def test_only_the_decimal_separator_of_a_language_makes_a_fraction_of_three_digits(settings, type_, grouping):
    settings.USE_THOUSAND_SEPARATOR = grouping
    for language, _ in global_settings.LANGUAGES:
        with translation.override(language):
            point = get_format("DECIMAL_SEPARATOR")
            field = scalar_for(type_)
            assert field.read(f"1{point}500") == 1.5, language
            other = {".": ",", ",": "."}[point]
            for text, thousands in [(f"25{other}000", 25000), (f"-1{other}500", -1500)]:
                with suppress(ValidationError):
                    assert field.read(text) == thousands, language


@pytest.mark.parametrize(("language", "text"), [("en", "1,000"), ("de", "1.000"), ("fr", "1 000")])
def test_whole_number_may_have_the_thousands_separator_of_its_language(settings, language, text):
    with translation.override(language):
        with pytest.raises(InvalidValue):
            read_text("x", int, text)
        settings.USE_THOUSAND_SEPARATOR = True
        assert read_text("x", int, text) == 1000


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (timedelta(milliseconds=400), "400ms"),
        (timedelta(minutes=90), "1h 30m"),
        (timedelta(days=400, seconds=1.5), "400d 1s 500ms"),
        (timedelta(minutes=-90), "-1h 30m"),
        (timedelta(), "0s"),
        (timedelta(microseconds=1234), "00:00:00.001234"),
    ],
)
def test_duration_is_shown_as_it_is_typed(value, text):
    assert scalar_for(timedelta).text(value) == text
    assert read_text("x", timedelta, text) == value


@pytest.mark.parametrize(
    ("type_", "text"),
    [
        (datetime, "2027-01-15 18:00"),
        (datetime, '"2027-01-15 18:00"'),
        (datetime | None, '"2027-01-15T18:00:00"'),
        (list[datetime], '["2027-01-15T18:00:00"]'),
        (dict[str, tuple[int, datetime]], '{"a": [1, "2027-01-15 18:00"]}'),
        (Window, '{"opens": "2027-01-15T18:00:00"}'),
    ],
)
def test_time_without_an_offset_is_in_the_projects_zone(settings, type_, text):
    settings.TIME_ZONE = "Europe/Berlin"
    assert "2027, 1, 15, 18, 0, tzinfo=zoneinfo.ZoneInfo(key='Europe/Berlin')" in repr(read_text("x", type_, text))
    with pytest.raises(InvalidValue, match="ambiguous or it may not exist"):
        read_text("x", type_, text.replace("01-15", "03-28").replace("18:00", "02:30"))


@pytest.mark.parametrize("text", ["2027-01-15 18:00", '"2027-01-15 18:00"'])
def test_time_is_naive_where_the_default_is(text):
    with isolate():
        opens = DRef("opens", datetime(2030, 1, 1))  # noqa: DTZ001
        ends = DRef("ends", None, type=datetime | None)
        for ref in (opens, ends):
            call_command("dref", "set", ref.name, text)
        assert (timezone.is_aware(opens.get()), timezone.is_aware(ends.get())) == (False, True)


def test_numbers_of_json_mean_the_same_in_every_language(settings):
    settings.USE_THOUSAND_SEPARATOR = True
    with translation.override("de"):
        assert read_json("x", Decimal, "1.299") == Decimal("1.299")
        assert read_text("x", float, "1.299") == 1.299
        assert read_text("x", date, "24.12.2030") == date(2030, 12, 24)


@pytest.mark.parametrize(("type_", "text"), [(str, "5"), (int, "1.5"), (bool, "1"), (date, "20301224"), (str, "Hello")])
def test_json_of_another_kind_is_refused(type_, text):
    with pytest.raises(InvalidValue):
        read_json("x", type_, text)


@pytest.mark.parametrize(
    ("type_", "text"), [(timedelta, "3,600"), (int, "1.000"), (Decimal, "25.000"), (Decimal, "0\xa0125")]
)
def test_ambiguous_text_is_rejected_in_full_width_digits_too(settings, type_, text):
    settings.USE_THOUSAND_SEPARATOR = True
    wide = text.replace(text[0], chr(ord(text[0]) + 0xFEE0))
    with translation.override("es"), pytest.raises(ValidationError):
        scalar_for(type_).read(wide)
    assert scalar_for(str).read(wide) == wide


@pytest.mark.parametrize(("type_", "text"), [(float, "1e400"), (None, "-1e400"), (dict[str, float], '{"a": 1e400}')])
def test_number_beyond_a_float_is_not_read_as_infinity(type_, text):
    with pytest.raises(InvalidValue):
        read_text("x", type_, text)
    assert read_text("x", list[Decimal], "[1e400]") == [Decimal("1e400")]


def test_validator_names_its_limit_as_a_duration_is_typed():
    with pytest.raises(InvalidValue, match=r"less than or equal to 30d\."), refusals_of("kept"):
        MaxValueValidator(timedelta(days=30))(timedelta(days=60))


TYPED = {
    int: "1,000",
    float: "0.5",
    bool: "yes",
    str | None: '"Hello"',
    Decimal: "49.90",
    datetime: "2030-12-24 18:30+01:00",
    Priority: "2",
    set[Decimal]: '[1, 4.50, "2"]',
    list[date]: '["2030-12-24", "12/25/2030"]',
    tuple[time, timedelta]: '["18:30", 60]',
    dict[Carrier, Location]: '{"UPS": {"x": "1"}}',
    Site: '{"max_items": 5, "sale": {"price": 9.90}, "tags": ["a"]}',
    Shipping: '{"type": "Shipping", "freeFrom": 5, "takes": "PT2H"}',
    None: '{"a": [1, 1.5, null]}',
}


@many_examples
@given(st.one_of([st.tuples(st.just(type_), altered_text(text)) for type_, text in TYPED.items()]))
@example((Decimal, "1e" + "9" * 20))
@example((set[Decimal], '["sNaN"]'))
def test_any_text_is_read_or_is_an_invalid_value(typed):
    for language in ("en", "de"):
        for read in (read_text, read_json):
            with translation.override(language), suppress(InvalidValue):
                read("x", *typed)
