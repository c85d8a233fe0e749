"""A rollout's form takes and shows user names; its rules hold primary keys."""

from html import unescape

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test.utils import CaptureQueriesContext

from dref_django import Flag
from dref_django.testing import isolate
from tests.admin.conftest import ROOT
from tests.admin.forms import Form

PAGE = f"{ROOT}flags/by-name/change/"


@pytest.fixture
def flag():
    with isolate():
        yield Flag("by-name")


@pytest.fixture
def owner(client_of):
    for key, name in {501: "ann", 502: "bo@example.com", 503: "501", 504: "Smith, J"}.items():
        User.objects.create_user(name, pk=key)
    return client_of("owner")


def save(owner, **entries):
    data = Form(owner.get(PAGE)).data | {"state": "some"} | entries
    return unescape(owner.post(PAGE, data, follow=True).content.decode())


def test_names_are_stored_as_keys_and_shown_as_names(owner, flag):
    text = save(owner, users="ann", exclude_users="bo@example.com")
    assert (flag.rollout.get().users, flag.rollout.get().exclude_users) == ({"501"}, {"502"})
    assert "is on for user ann, not user bo@example.com." in text
    assert Form(owner.get(PAGE))["Users"] == "ann"
    assert "user ann" in owner.get(f"{ROOT}flags/").content.decode()


def test_page_loads_its_users_once_and_the_next_one_shows_a_new_name(owner, flag):
    flag.roll_out(users=[501, 999], exclude_users=[502])
    with CaptureQueriesContext(connection) as queries:
        assert Form(owner.get(PAGE))["Users"] == "999, ann"
    quote = connection.ops.quote_name
    assert len([query for query in queries if f"{quote('auth_user')}.{quote('id')} IN (" in query["sql"]]) == 1
    User.objects.filter(pk=501).update(username="anne")
    assert Form(owner.get(PAGE))["Users"] == "999, anne"


def test_keys_keep_working(owner, flag):
    save(owner, users="502, 999, #tenant-7")
    assert flag.rollout.get().users == {"502", "999", "tenant-7"}
    assert Form(owner.get(PAGE))["Users"] == "#tenant-7, 999, bo@example.com"


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ("anne", "no user with the username “anne”"),
        ("501", "Enter #503 for the user “501”, or #501 for the user “ann”"),
    ],
)
def test_entry_that_names_no_one_user_is_refused(owner, flag, entry, message):
    assert message in save(owner, percent="100", exclude_users=entry)
    assert flag.rollout.get() is None


def test_adding_a_user_keeps_all_others(owner, flag):
    flag.roll_out(users=[503, 504, "ann", 999])
    save(owner, users=Form(owner.get(PAGE))["Users"] + ", ann")
    assert flag.rollout.get().users == {"501", "503", "504", "ann", "999"}


def test_key_that_the_database_cannot_hold_leaves_the_page_usable(owner, flag):
    save(owner, users=f"ann, {10**30}")
    assert Form(owner.get(PAGE))["Users"] == f"{10**30}, ann"


def test_names_may_be_listed_with_the_commas_of_japanese_and_chinese(owner, flag):
    for comma in "\N{IDEOGRAPHIC COMMA}\N{FULLWIDTH COMMA}":
        flag.rollout.delete()
        save(owner, users=f"ann{comma}bo@example.com")
        assert flag.rollout.get().users == {"501", "502"}
