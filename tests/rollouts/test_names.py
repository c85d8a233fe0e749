"""A flag's attribute is not taken for the name of a second flag, nor another row for a user."""

import pytest
from django.contrib.auth.models import Group, User
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.template import Context, Template
from django.test import RequestFactory
from openfeature.exception import ErrorCode

from dref_django import DRef, Flag, InvalidName, InvalidValue, flag_required
from dref_django.refs.base import undeclared
from dref_django.rollouts.openfeature import DRefProvider
from dref_django.rollouts.testing import override_flag
from tests.management.conftest import dref

REAL_NAME = "features.outgoing_mail"


@pytest.fixture
def mail(checkout):
    class Features:
        outgoing_mail = Flag(default=True)

    return Features


@pytest.mark.parametrize("name", ["outgoing_mail", "Features.outgoing_mail"])
@pytest.mark.parametrize(
    "text",
    [
        "{% if_flag name %}{% endif_flag %}",
        "{% dref_flag name %}{% enddref_flag %}",
        "{% dref name %}",
        "{% dref name|floatformat %}",
        "{% dref_attr name 'hidden' True=True %}",
        "{% dref_block name %}{% enddref_block %}",
    ],
)
def test_tags_refuse_it(mail, text, name):
    with pytest.raises(InvalidName, match=REAL_NAME):
        Template("{% load dref %}" + text).render(Context({"name": name}))


@pytest.mark.parametrize("words", ["get", "set false", "set false --new", "rollout --percent 5", "delete", "watch"])
def test_commands_refuse_it(mail, words):
    command, *arguments = words.split()
    outcome = dref(command, "outgoing_mail", *arguments)
    assert outcome.code == 2
    assert REAL_NAME in outcome.err


def test_value_that_was_stored_under_it_can_only_be_deleted(mail):
    undeclared(DRef(), "outgoing_mail").set(False)
    assert dref("set", "outgoing_mail", "false").code == 2
    details = DRefProvider().resolve_boolean_details("outgoing_mail", True)
    assert (details.value, details.error_code) == (True, ErrorCode.FLAG_NOT_FOUND)
    assert dref("delete", "outgoing_mail").code == 0


def test_views_and_tests_refuse_it(mail):
    with pytest.raises(InvalidName, match=REAL_NAME):
        flag_required("outgoing_mail")(pytest.fail)(RequestFactory().get("/"))
    with pytest.raises(InvalidName, match=REAL_NAME), override_flag("outgoing_mail", on=False):
        pass


def test_real_name_works_and_so_does_a_second_flag_that_is_declared(mail):
    second = Flag("outgoing_mail")
    assert dref("set", "outgoing_mail", "true").code == dref("set", mail.outgoing_mail.name, "false").code == 0
    assert (second.get(), mail.outgoing_mail.get()) == (True, False)


@pytest.mark.parametrize("rule", ["users", "exclude_users"])
def test_rollout_refuses_a_row_that_is_no_user(checkout, rule):
    with pytest.raises(InvalidValue, match="is not a user"):
        checkout.roll_out(percent=0, **{rule: [Group(pk=7, name="Acme")]})
    assert checkout.rollout.get() is None


@pytest.mark.django_db
def test_rollout_accepts_the_user_of_a_data_migration(checkout):
    historical = MigrationLoader(connection).project_state().apps.get_model("auth", "User")
    checkout.roll_out(users=[historical(pk=7)])
    assert checkout.on(User(pk=7))
