"""Rules do what they say, or are refused."""

from dataclasses import replace
from datetime import UTC, date, datetime
from enum import Enum

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, User
from django.db import IntegrityError, transaction
from django.utils.translation import gettext_lazy

from dref_django import Flag, InvalidValue
from dref_django.rollouts.rollout import Reason, Rollout
from dref_django.rollouts.testing import override_flag
from dref_django.testing import isolate
from tests.management.conftest import dref

pytestmark = pytest.mark.django_db

MAY, JUNE = datetime(2020, 5, 1, tzinfo=UTC), datetime(2999, 6, 1, tzinfo=UTC)
ACME = Group(pk=7, name="Acme")


class Plan(Enum):
    PRO = "pro"


@pytest.fixture
def beta():
    return Group.objects.create(name="beta")


@pytest.fixture
def ann(beta):
    return beta.user_set.create(username="ann", is_staff=True)


@pytest.mark.parametrize(
    ("rule", "fits", "other"),
    [
        (ACME, ACME, Group(pk=8, name="7")),
        ([ACME], 7, 8),
        ("7", ACME, None),
        ("Acme", ACME, Group(pk=8, name="Initech")),
        ("editor", ["reader", "editor"], ["reader"]),
        (ACME, {ACME}, []),
        ("pro", Plan.PRO, "free"),
        (Plan.PRO, Plan.PRO, "free"),
        ("true", True, False),
        (7, 7.0, 7.5),
        ("Yes", gettext_lazy("Yes"), gettext_lazy("No")),
    ],
)
def test_attributes_match_as_people_expect(checkout, rule, fits, other):
    checkout.roll_out(where={"it": rule})
    assert (checkout.on({"it": fits}), checkout.on({"it": other})) == (True, False)
    checkout.roll_out(where={}, percent=100, exclude_where={"it": rule})
    assert (checkout.on({"it": fits}), checkout.on({"it": other})) == (False, True)


def test_a_relation_is_a_list(checkout, ann, beta):
    checkout.roll_out(where={"teams": beta})
    assert checkout.on({"teams": ann.groups})
    assert checkout.on({"teams": ann.groups.all()})


@pytest.mark.parametrize(
    "rules",
    [
        {"percent": 5, "variants": ["blue", "green"]},
        {"exclude_users": [7]},
        {"percent_by": "company"},
        {"percent": 5, "start": date(2026, 1, 1)},
        {"percent": 5, "percent_by": "company", "cookie": "dwf_checkout"},
        {"percent": 5, "percent_by": ["company"]},
        {"percent": 5, "exclude_groups": [404]},
        {"percent": 5, "exclude_users": [User(username="unsaved")]},
        {"where": "country=de"},
        {"percent": 5, "exclude_where": {"age": {"gt": 18}}},
        {"percent": 5, "exclude_where": {"age": lambda age: age > 18}},
        {"where": {"dref.start": "x"}},
    ],
    ids="-".join,
)
def test_rules_that_cannot_match_are_refused(checkout, rules):
    checkout.set(True)
    with pytest.raises(InvalidValue):
        checkout.roll_out(**rules)
    assert (checkout.get(), checkout.rollout.get()) == (True, None)


@pytest.mark.parametrize(
    ("rules", "warning"),
    [
        ({"variants": {"blue": 1}}, "on for nobody yet"),
        ({"start": MAY}, "on for nobody yet"),
        ({"until": JUNE}, "on for nobody yet"),
        ({"percent": 5, "start": JUNE, "until": MAY}, "start is not before until"),
        ({"groups": [404]}, "no group with the primary key 404"),
        ({"users": [User(username="unsaved")]}, "unsaved> matches nobody"),
        ({"where": {"age": {"gt": 18}}}, "{'gt': 18} matches nobody"),
        ({"where": {"age": lambda age: age > 18}}, "> matches nobody"),
        ({"where": {"age": []}}, "'age' has no values"),
        ({"percent": 0, "exclude_users": ["ann"]}, "no user can have the primary key 'ann'"),
    ],
)
@pytest.mark.parametrize("is_async", [False, True])
def test_other_rules_that_match_nobody_are_stored_with_a_warning(checkout, caplog, rules, warning, is_async):
    (async_to_sync(checkout.aroll_out) if is_async else checkout.roll_out)(**rules)
    assert [message for message in caplog.messages if warning in message]
    assert checkout.rollout.get() is not None
    assert not checkout.on({"key": 7, "age": 20})


def test_variants_can_be_set_before_the_percentage(checkout, caplog):
    checkout.roll_out(variants={"blue": 1})
    caplog.clear()
    checkout.roll_out(percent=100)
    assert (checkout.variant(7), caplog.messages) == ("blue", [])


def test_a_rollout_can_be_prepared_and_emptied(checkout):
    checkout.roll_out(percent=0, variants={"blue": 1})
    checkout.roll_out(start=MAY)
    checkout.roll_out(percent=None, users=[])
    assert not checkout.on(7)


class TestExclusion:
    @pytest.mark.parametrize("rule", ["exclude_users", "exclude_groups", "exclude_where"])
    def test_comes_before_every_other_rule(self, checkout, ann, beta, rule):
        values = {"exclude_users": ann, "exclude_groups": beta, "exclude_where": {"plan": "free", "company": 7}}
        checkout.roll_out(percent=100, users=[ann], groups=[beta], staff=True, **{rule: values[rule]})
        assert checkout.explain({"key": ann.pk, "plan": "pro", "company": 7})[:2] == (False, Reason.TARGETING_MATCH)
        assert checkout.on({"key": "other", "plan": "pro", "company": None})

    @pytest.mark.parametrize("codec", ["msgpack", "json", "pickle"])
    def test_is_stored_kept_undone_and_removed(self, codec):
        with isolate({"BACKEND": "memory", "CODEC": codec}):
            flag = Flag("checkout")
            flag.roll_out(percent=10, where={"plan": "pro"}, start=MAY, exclude_users=[7])
            flag.roll_out(percent_by="company", exclude_groups=["press"], exclude_where={"company": [1, 2]})
            flag.rollout.update(lambda rules: replace(rules, percent=20))
            assert flag.state() == (
                "on for 20 % by company with plan pro, not user 7, not group press, not with company 1 or 2, "
                "from 2020-05-01 00:00 UTC"
            )
            flag.rollout.set(flag.rollout.history()[1].old)
            assert flag.state() == "on for 10 % with plan pro, not user 7, from 2020-05-01 00:00 UTC"
            flag.roll_out(exclude_users=[])
            assert flag.state() == "on for 10 % with plan pro, from 2020-05-01 00:00 UTC"


def test_a_percentage_of_companies_keeps_each_together(checkout):
    def variants(company):
        return {checkout.variant({"key": f"user-{user}", "company": company}) for user in range(5)}

    checkout.roll_out(percent=30, percent_by="company", variants={"blue": 1, "green": 1})
    before = {company: variants(company) for company in range(500)}
    assert {frozenset(each) for each in before.values()} == {frozenset({each}) for each in (None, "blue", "green")}
    assert sum(each != {None} for each in before.values()) == pytest.approx(150, abs=30)
    checkout.roll_out(percent=99.9)
    assert all(variants(company) == each for company, each in before.items() if each != {None})
    assert variants(ACME) == variants(7)
    assert all(variants(float(company)) == variants(company) for company in range(20))
    assert variants(None) == {None}


class TestGroups:
    def test_may_be_given_by_primary_key(self, checkout, ann, beta):
        checkout.roll_out(groups=[beta.pk])
        assert checkout.on(ann)
        assert checkout.rollout.get().groups == {"beta"}

    @pytest.mark.parametrize("rule", ["groups", "exclude_groups"])
    def test_are_followed_when_renamed(self, checkout, ann, beta, rule, django_capture_on_commit_callbacks):
        checkout.roll_out(percent=0 if rule == "groups" else 100, **{rule: ["beta", "press"]})
        checkout.set(False)
        with django_capture_on_commit_callbacks(execute=True):
            beta.name = "testers"
            beta.save()
            assert getattr(checkout.rollout.get(), rule) == {"beta", "testers", "press"}, "it may be rolled back"
        assert getattr(checkout.rollout.get(), rule) == {"testers", "press"}
        assert checkout.for_everybody.get() is False
        checkout.delete()
        assert checkout.on(ann) == (rule == "groups")

    def test_a_rename_that_fails_changes_nothing(self, checkout, beta):
        checkout.roll_out(groups=[beta])
        beta.name = Group.objects.create(name="admins").name
        with pytest.raises(IntegrityError), transaction.atomic():
            beta.save()
        assert checkout.rollout.get().groups == {"beta"}


def test_override_takes_the_flag_itself(checkout):
    grouped = Flag("checkout", group="shop")
    with override_flag(grouped, on=True):
        assert (grouped.on(7), checkout.on(7)) == (True, False)
    with pytest.raises(TypeError, match="a flag or its name"):
        override_flag(None, on=True)


@pytest.mark.usefixtures("any_backend")
class TestHistory:
    def test_has_who_switched_a_rollout_off_and_on(self, call):
        flag = Flag("checkout")
        flag.rollout.set(Rollout(percent=10))  # as an earlier release has left it
        call(flag, "set", False)
        call(flag, "roll_out", percent=20)
        assert [(each.old, each.new) for each in flag.history()] == [(False, None), (None, False)]

    def test_also_from_a_process_that_does_not_declare_the_flag(self):
        dref("rollout", "elsewhere", "--percent", "10", "--new")
        dref("set", "elsewhere", "false")
        (record,) = Flag("elsewhere").history()
        assert record.new is False
        assert "(shell)" in record.actor
