"""Revert never undoes more than its row shows."""

from dataclasses import dataclass
from decimal import Decimal

import pytest

from dref_django import Counter, DRef, Flag
from dref_django.admin.flags import flags
from dref_django.testing import isolate
from tests.admin.conftest import ROOT, change_url
from tests.admin.history_rows import revert
from tests.admin.page_text import said
from tests.management.conftest import dref

pytestmark = pytest.mark.django_db
REASON = "Cannot be reverted, because later changes would be lost."


@dataclass
class Sale:
    percent: int = 0
    code: str = ""


@pytest.fixture(autouse=True)
def _empty_store():
    with isolate():
        yield


def offers(page):
    """For each row of the history, the newest first: whether its button is enabled. The others must say why not."""
    rows = page.text.partition('class="dref-history"')[2].split("<tr>")[2:]
    assert all((REASON in row) == (" disabled>Revert" in row) for row in rows)
    return [REASON not in row for row in rows]


@pytest.mark.parametrize("row", [0, 1], ids=["addition", "first value"])
def test_what_was_counted_since_is_kept(superuser, row):
    vouchers = Counter("vouchers")
    dref("set", "vouchers", "90")
    dref("add", "vouchers", "500")
    before = superuser.get(change_url("vouchers"))
    vouchers.decrement(80)
    after = superuser.get(change_url("vouchers"))
    assert (offers(before), offers(after)) == ([True, False], [False, False])
    for page in (before, after):
        answer = revert(superuser, page, row)
        assert said(answer) == [REASON]
    assert vouchers.get() == 510


def test_revert_after_a_colleague_s_change_leads_back_to_the_setting_s_input(client_of):
    class Stall:
        price = DRef("stall.price", Decimal(20), history=5)

    Stall.price.set(Decimal(21))
    Stall.price.set(Decimal(22))
    pricer = client_of("pricer")
    page = pricer.get(f"{ROOT}settings/stall.price/change/")
    Stall.price.set(Decimal(23))
    answer = revert(pricer, page, 0)
    assert said(answer) == ["Somebody else has changed this in the meantime, so your change was not saved."]
    assert "JSON" not in answer.text
    assert Stall.price.get() == 23


def test_undeclared_integer_may_be_a_counter(superuser):
    for value in (1, 2, 3):
        Counter("elsewhere", history=5).set(value)
    page = superuser.get(change_url("elsewhere"))
    assert said(revert(superuser, page, 1)) == [REASON]


@pytest.mark.parametrize(
    "values",
    [
        (Sale(10), Sale(90), Sale(90, "XMAS")),
        ({"a": 1}, {"a": 2}, {"a": 2, "b": 3}),
        (["ada"], ["ada", "bo"], ["ada", "bo", "cy"]),
    ],
    ids=["record", "dict", "list"],
)
def test_changes_of_parts_are_reverted_from_the_newest_on(superuser, values):
    ref = DRef("parts", values[0], history=10)
    for value in values:
        ref.set(value)
    page = superuser.get(change_url("parts"))
    assert offers(page) == [True, False, False]
    revert(superuser, page, 1)
    assert ref.get() == values[2]
    page = revert(superuser, page, 0)
    assert offers(page) == [True, False, True, False]
    revert(superuser, page, 2)
    assert ref.get() == values[0]


def test_simple_value_can_go_back_to_any_row(superuser):
    fee = DRef("fee", 5, history=10)
    for value in (6, 7, 8):
        fee.set(value)
    page = superuser.get(change_url("fee"))
    assert offers(page) == [True, True, True]
    revert(superuser, page, 1)
    assert fee.get() == 6


def test_newest_change_can_be_reverted_although_its_result_was_too_large_to_record(superuser):
    names = DRef("names", ["ada"], history=10)
    names.set(["bo"])
    names.set(["x" * 5000])
    revert(superuser, superuser.get(change_url("names")), 0)
    assert names.get() == ["bo"]


def test_revert_to_off_does_not_resume_a_later_rollout(superuser):
    checkout = Flag("checkout", history=10)
    checkout.set(True)
    checkout.roll_out(percent=100)
    checkout.set(False)
    checkout.set(True)
    page = superuser.get(change_url("checkout"))
    assert page.context["changes"][-1]["fields"] == [("", "Off", "On")]
    revert(superuser, page, -1)
    assert checkout.state() == "off for everybody; suspended: 100 %"


def test_revert_to_for_some_is_refused_when_the_rules_are_gone(superuser):
    checkout = Flag("checkout", history=10)
    checkout.roll_out(percent=10)
    checkout.set(True)
    checkout.rollout.delete()
    page = superuser.get(change_url("checkout"))
    assert page.context["changes"][1]["fields"] == [("", "For some", "On")]
    assert [str(each) for each in revert(superuser, page, 1).context["messages"]] == [REASON]
    assert checkout.get() is True


def test_flag_with_suspended_rules_offers_no_reset_that_would_resume_them(superuser):
    checkout = Flag("checkout")
    checkout.set(False)
    assert "Reset to default" in superuser.get(change_url("checkout")).text
    checkout.roll_out(percent=100)
    checkout.set(False)
    assert "Reset to default" not in superuser.get(change_url("checkout")).text


def test_later_exclusion_is_kept(superuser):
    checkout = Flag("checkout")
    checkout.roll_out(percent=10)
    checkout.roll_out(percent=90)
    checkout.roll_out(exclude_users=[7])
    page = superuser.get(change_url("checkout"))
    assert offers(page) == [True, False, False]
    assert [str(each) for each in revert(superuser, page, 1).context["messages"]] == [REASON]
    assert checkout.state() == "on for 90 %, not user 7"


def test_rules_that_change_during_the_request_are_kept(superuser, monkeypatch):
    checkout = Flag("checkout")
    checkout.roll_out(percent=10)
    page = superuser.get(change_url("checkout"))
    changing = flags.Layout.changing

    def after_another_writer(*arguments):
        checkout.roll_out(exclude_users=[7])
        return changing(*arguments)

    monkeypatch.setattr(flags.Layout, "changing", after_another_writer)
    assert "Somebody else has changed this" in revert(superuser, page, 0).text
    assert checkout.state() == "on for 10 %, not user 7"
