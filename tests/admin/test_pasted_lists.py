"""A row or column that is pasted from a spreadsheet is a list."""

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

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _empty_store():
    with isolate():
        yield


@pytest.fixture(params=["\t", "\r\n"], ids=["row", "column"])
def pasted(request):
    return lambda *cells: request.param.join(map(str, cells)) + "\r\n"


def save(client, ref, entries, **more):
    url = change_url(ref.name)
    return client.post(url, Form(client.get(url)).edited(entries) | more, follow=True)


def test_rules_of_a_flag(superuser, pasted):
    flag = Flag("checkout")
    keys = {str(User.objects.create(username=name).pk) for name in ("ada", "bo")}
    entries = {
        "Users": pasted("ada", "", "bo"),
        "Excluded groups": pasted("Key accounts", "press"),
        "Excluded visitors with": f"company = {pasted(7, 8, 9)}city =\r\n{pasted('Graz', 'New York')}",
    }
    page = save(superuser, flag, entries, state="some")
    rules = flag.rollout.get()
    assert (rules.users, rules.exclude_groups) == (keys, {"Key accounts", "press"})
    assert dict(rules.exclude_where) == {"company": {"7", "8", "9"}, "city": {"Graz", "New York"}}
    for name in ("users", "groups", "exclude_users", "exclude_groups"):  # an <input> turns line breaks into spaces
        assert f'<textarea name="{name}"' in page.text


@pytest.mark.parametrize(
    "text", ["7\n8", "plan =", "plan = pro\ncountry de", "plan = pro\ncountry:de", "a = 1\nage>18"]
)
def test_mistyped_condition_does_not_become_a_value(superuser, text):
    flag = Flag("checkout")
    page = save(superuser, flag, {"Percent of visitors": "5", "Excluded visitors with": text}, state="some")
    assert "is not a condition" in page.text
    assert flag.rollout.get() is None


@pytest.mark.parametrize(
    ("type_", "value"),
    [
        (list[str], ["Ada, Countess", "Bo"]),
        (set[int], {7, 8}),
        (tuple[Decimal, ...], (Decimal("4.50"), Decimal("9.90"))),
        (list[date] | None, [date(2030, 12, 24), date(2030, 12, 25)]),
    ],
)
def test_setting(superuser, pasted, type_, value):
    ref = DRef("items", type=type_)
    save(superuser, ref, {"Value" if type_ == list[str] else "The value as JSON": pasted(*value)})
    assert ref.get() == value


def test_wrong_cell_is_named(superuser, pasted):
    ref = DRef("items", [1], type=list[int])
    assert "items[1]: " in save(superuser, ref, {"The value as JSON": pasted(7, "total")}).text
    assert ref.get() == [1]


def test_stored_item_with_a_tab_survives_an_edit(superuser):
    ref = DRef("items", ["a\tb", "c"], type=list[str])
    shown = Form(superuser.get(change_url("items")))["Value"]
    save(superuser, ref, {"Value": shown.replace("c", "d")})
    assert ref.get() == ["a\tb", "d"]


def test_model_field(pasted):
    form = modelform_factory(Offer, fields=["mails"])({"mails": pasted("a@example.com", "b@example.com")})
    assert form.save().mails.get() == ["a@example.com", "b@example.com"]


@pytest.mark.parametrize(
    ("typed", "values"),
    [
        ("41\N{FULLWIDTH COMMA}58", {"41", "58"}),
        ("jp、kr、\N{IDEOGRAPHIC SPACE}tw", {"jp", "kr", "tw"}),
        ("农、林、牧、渔业", {"农、林、牧、渔业"}),
    ],
)
def test_full_width_commas_separate_only_the_ascii_values_of_a_condition(superuser, typed, values):
    flag = Flag("new-checkout")
    save(superuser, flag, {"Percent of visitors": "50", "Excluded visitors with": f"分类 = {typed}"}, state="some")
    assert dict(flag.rollout.get().exclude_where) == {"分类": values}
