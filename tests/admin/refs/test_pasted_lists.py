"""Pasted text is read as it was meant, or rejected."""

from datetime import date
from decimal import Decimal

import pytest
from django.contrib.auth.models import User
from django.forms import modelform_factory

from dref_django import DRef, Flag
from dref_django.testing import isolate
from tests.admin.conftest import change_url
from tests.admin.forms import Form
from tests.fields.shop.models import Offer
from tests.inputs.shop import Carrier, Sale

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _empty_store():
    with isolate():
        yield


def save(client, ref, entries, **more):
    url = change_url(ref.name)
    return client.post(url, Form(client.get(url)).edited(entries) | more, follow=True)


def test_column_of_users(superuser):
    flag = Flag("checkout")
    keys = {str(User.objects.create(username=name).pk) for name in ("ada", "bo", "Smith, J")}
    save(superuser, flag, {"Users": 'ada\r\n\r\n\u200bbo\r\n"Smith, J"'}, state="some")
    assert flag.rollout.get().users == keys


@pytest.mark.parametrize(
    "text", ["7\n8", "plan =", "plan = pro\ncountry de", "plan = pro\ncountry:de", "a = 1\nage>18"]
)
def test_mistyped_condition_does_not_become_a_value(superuser, text):
    flag = Flag("checkout")
    page = save(superuser, flag, {"Percent of visitors": "5", "Excluded visitors with": text}, state="some")
    assert "is not a condition" in page.text
    assert flag.rollout.get() is None


@pytest.mark.parametrize(
    ("type_", "text", "error"),
    [
        (list[str], "a\r\n\r\nb\tc", "Line 3: One item per line."),
        (list[Carrier], "\r\nups\r\npigeon", "Line 3: Select a valid choice."),
        (list[str], "['b', 'c']", "not JSON"),
        (list[str], "[“b”, “c”]", "not JSON"),
        (set[str], "{'b', 'c'}", "not JSON"),
        (tuple[str, ...], "('b',)", "not JSON"),
        (list[str], '```json\r\n["a", "b"]\r\n```', "Line 1: This looks like code."),
        (list[str], '# blocked\r\n["a", "b"]', "Line 2: This looks like code."),
        (list[str], '  "a",\r\n  "b",', "Line 1: This looks like code."),
        (list[str], "'a',  # spam", "Line 1: This looks like code."),
        (list[str], "“a”, “b”", "Line 1: This looks like code."),
        (list[str], 'BLOCKED = ["a", "b"]', "Line 1: This looks like code."),
        (list[str], 'BLOCKED = (\r\n"a"\r\n)', "Line 1: This looks like code."),
        (list[str], '`["a", "b"]`', "Line 1: This looks like code."),
        (list[int], "7\r\n8", "not JSON"),
    ],
)
def test_list_in_another_form_is_rejected(superuser, type_, text, error):
    ref = DRef("items", type=type_)
    assert error in save(superuser, ref, {"The value as JSON" if type_ == list[int] else "Value": text}).text
    assert ref.version() == 0


def test_ordinary_punctuation_is_not_taken_for_code(superuser):
    ref, items = DRef("items", type=list[str]), ["a, b", "[::1]", "“Great”, said Ann", '"a phrase"', "x = [a-z]", ":)"]
    save(superuser, ref, {"Value": "\r\n".join(items)})
    assert ref.get() == items


def test_invisible_characters_around_an_item_are_removed(superuser):
    ref = DRef("items", type=list[str])
    save(superuser, ref, {"Value": "\u200bb.example\r\nAda, Countess\u2060\r\n"})
    assert ref.get() == ["b.example", "Ada, Countess"]


def test_short_string_keeps_pasted_line_breaks(superuser):
    ref = DRef("prompt", "Be helpful.")
    assert '<textarea name="/prompt"' in superuser.get(change_url("prompt")).text  # an <input> would drop them
    save(superuser, ref, {"Value": "Be helpful.\r\nBe brief.\r\n"})
    assert ref.get() == "Be helpful.\nBe brief."


def test_trailing_zero_of_a_price_is_saved(superuser):
    price, sale = DRef("price", Decimal("12.5")), DRef("sale", Sale(Decimal("12.5"), date(2030, 1, 1)))
    save(superuser, price, {"Value": "12.50"})
    save(superuser, sale, {"Price": "12.50"})
    assert str(price.get()) == str(sale.get().price) == "12.50"


@pytest.mark.django_db(transaction=True)
def test_trailing_zero_is_saved_by_a_model_form():
    offer = Offer.objects.create(price=Decimal("12.5"))
    form = modelform_factory(Offer, fields=["price"])({"price": "12.50", "initial-price": "12.5"}, instance=offer)
    assert form.changed_data == ["price"]
    assert str(form.save().price.get()) == "12.50"


@pytest.mark.parametrize("item", ["a\tb", "['a', 'b']", "```", '"a",', "\u200ba"])
def test_stored_item_that_cannot_be_a_line_survives_an_edit(superuser, item):
    ref = DRef("items", [item, "c"], type=list[str])
    shown = Form(superuser.get(change_url("items")))["Value"]
    save(superuser, ref, {"Value": shown.replace('"c"', '"d"')})
    assert ref.get() == [item, "d"]


def test_model_field():
    form_class = modelform_factory(Offer, fields=["mails"])
    assert not form_class({"mails": "['a@example.com', 'b@example.com']"}).is_valid()
    form = form_class({"mails": "a@example.com\r\nb@example.com\r\n"})
    assert form.save().mails.get() == ["a@example.com", "b@example.com"]


@pytest.mark.parametrize(
    ("typed", "values"),
    [
        ("41\N{FULLWIDTH COMMA}58", {"41", "58"}),
        ("jp、kr、\N{IDEOGRAPHIC SPACE}tw", {"jp", "kr", "tw"}),
        ("“农、林、牧、渔业”", {"农、林、牧、渔业"}),
        ("“at”, \u200bde\u200b, „ch“", {"at", "de", "ch"}),
        ('"Smith, Jones", "a;b"', {"Smith, Jones", "a;b"}),
        ("'t Hooft, O\u2019Brien, d'Arc", {"'t Hooft", "O\u2019Brien", "d'Arc"}),
        ("['at', 'de']", {"at", "de"}),
    ],
)
def test_values_of_a_condition_survive_the_next_edit(superuser, typed, values):
    flag = Flag("new-checkout")
    page = save(superuser, flag, {"Percent of visitors": "50", "Excluded visitors with": f"类 = {typed}"}, state="some")
    assert dict(flag.rollout.get().exclude_where) == {"类": values}
    save(superuser, flag, {"Excluded visitors with": Form(page)["Excluded visitors with"] + ", x"})
    assert dict(flag.rollout.get().exclude_where) == {"类": {*values, "x"}}


@pytest.mark.parametrize("typed", ["at; de", "7\t8", "北京\N{FULLWIDTH COMMA}上海", '"Sales, EMEA'])
def test_value_that_may_be_several_is_rejected(superuser, typed):
    flag = Flag("new-checkout")
    page = save(superuser, flag, {"Percent of visitors": "50", "Excluded visitors with": f"a = {typed}"}, state="some")
    assert "may be one item or several" in page.text
    assert flag.rollout.get() is None
