"""`manage.py dref rollout`: for whom a flag is on."""

import pytest

from dref_django import DRef, Flag
from tests.management.conftest import dref

pytestmark = pytest.mark.usefixtures("any_backend")


def test_turns_a_flag_on_for_some_and_says_so() -> None:
    checkout = Flag("new-checkout")
    assert dref("rollout", "new-checkout").out == "off for everybody\n"
    assert dref("rollout", "new-checkout", "--percent", "10", "--groups", "beta", "press", "--staff").code == 0
    assert dref("rollout", "new-checkout").out == "on for 10 %, group beta or press, staff\n"
    assert dref("rollout", "new-checkout", "--groups", "--no-staff").out == "on for 10 %\n"
    assert "(shell)" in checkout.rollout.history()[0].actor
    assert dref("set", "new-checkout", "false").code == 0
    (record,) = dref("rollout", "new-checkout", "--json").records
    assert record == {"name": "new-checkout", "for_everybody": False, "state": "off for everybody; suspended: 10 %"}


def test_repeated_options_add_up():
    checkout = Flag("new-checkout")
    outcome = dref("rollout", checkout.name, "--groups", "beta", "--groups", "vip", "--users", "7", "--users", "8")
    assert outcome.out == "on for user 7 or 8, group beta or vip\n"


def test_lists_are_split_only_at_commas_outside_quotes():
    checkout = Flag("new-checkout")
    assert "may be one item or several" in dref("rollout", checkout.name, "--groups", "beta;vip").err
    dref("rollout", checkout.name, "--groups", '"Sales, EMEA",vip', "--where", "country=“at”")
    assert checkout.state() == "on for 100 % with country at, group Sales, EMEA or vip"


def test_list_and_get_do_not_call_a_rollout_off():
    checkout = Flag("new-checkout")
    checkout.roll_out(percent=50)
    listed = dref("list", checkout.name, "--values").out
    assert "on for 50 %" in listed
    assert "never set" not in listed
    assert dref("list", checkout.name, "--json").records[0]["state"] == "on for 50 %"
    outcome = dref("get", checkout.name)
    assert (outcome.out, "on for 50 %" in outcome.err) == ("false\n", True)


def test_refuses_what_is_probably_a_typing_error() -> None:
    outcome = dref("rollout", "new-chekout", "--percent", "10")
    assert outcome.code == 2
    assert "neither declared nor stored" in outcome.err
    assert dref("rollout", "new-chekout", "--percent", "10", "--new").out == "on for 10 %\n"
    assert dref("rollout", "new-chekout", "--percent", "101").code == 2


@pytest.mark.django_db
def test_exclusions_and_a_percentage_by_attribute():
    checkout = Flag("new-checkout")
    assert "nobody would get the flag" in dref("rollout", checkout.name, "--exclude-users", "7").err
    options = "--percent 50 --percent-by company --where plan=pro --exclude-users 7,8 --exclude-groups press"
    outcome = dref("rollout", checkout.name, *options.split(), "--exclude-where", "a=1,2", "--exclude-where", "b=3")
    assert outcome.out == (
        "on for 50 % by company with plan pro, not user 7 or 8, not group press, not with a 1 or 2, not with b 3\n"
    )
    assert "no group 'press'" in outcome.err
    assert "--exclude-users takes primary keys" in dref("rollout", checkout.name, "--exclude-users", "a@b.example").err
    assert dref("rollout", checkout.name, "--exclude-where", "company").code == 2
    emptied = "--where", "--exclude-users", "--exclude-groups", "--exclude-where", "--percent-by", ""
    assert dref("rollout", checkout.name, *emptied).out == "on for 50 %\n"


@pytest.mark.parametrize("is_declared", [True, False])
def test_value_of_a_ref_that_is_no_flag_is_kept(is_declared):
    declared = DRef("limit", default=3) if is_declared else None
    assert dref("set", "limit", "42", "--new").code == 0
    outcome = dref("rollout", "limit", "--percent", "5")
    assert (outcome.code, "is not a flag" in outcome.err, dref("get", "limit").out) == (2, True, "42\n")
    assert declared is None or declared.get() == 42


def test_warns_of_rules_that_give_it_to_nobody():
    checkout = Flag("new-checkout")
    checkout.roll_out(variants={"blue": 1})
    assert "on for nobody yet" in dref("rollout", checkout.name).err
    assert dref("rollout", checkout.name, "--percent", "5").err == ""


def test_full_width_comma_separates_the_values_of_a_condition():
    checkout = Flag("new-checkout")
    outcome = dref("rollout", checkout.name, "--percent", "50", "--exclude-where", "company=41\N{FULLWIDTH COMMA}58")
    assert outcome.out == "on for 50 %, not with company 41 or 58\n"
