"""The backend fails while data loss is accepted. The message must not deny what was done before."""

from io import StringIO

import pytest
from django.core.management import CommandError, call_command

from dref_django import Counter, backends
from dref_django.backends.identity import comparison, damage
from dref_django.core.commands import Delete
from dref_django.fields.databases import ownership
from tests.admin.page_text import said as said_by
from tests.locks.outages import backend, come_back, go_down_after, refuse  # noqa: F401

pytestmark = pytest.mark.django_db


@pytest.fixture
def damaged(request):
    found = request.getfixturevalue("backend")
    Counter("views").increment()
    damage.note(found, damage.Cause.SET_BACK)
    assert comparison.find_loss(found) is not None
    return backends.get_backend()


def failure_of_the_command():
    with pytest.raises(CommandError) as raised:
        call_command("dref", "accept", stdout=StringIO())
    assert raised.value.returncode == 69
    return str(raised.value)


def test_command_says_that_it_may_have_accepted(damaged):
    go_down_after(damaged, Delete)
    said = failure_of_the_command()
    come_back(damaged)
    assert comparison.find_loss(damaged) is None
    assert "may have been accepted" in said
    assert "Nothing was changed" not in said


def test_command_that_cannot_start_says_that_nothing_was_changed(damaged):
    refuse(damaged, object)
    assert "Nothing was changed" in failure_of_the_command()


def test_button_says_that_it_may_have_accepted(damaged, admin_client):
    store = comparison.find_loss(damaged).label
    go_down_after(damaged, Delete)
    response = admin_client.post("/admin/dref_django/ref/health/accept/", {"store": store})
    come_back(damaged)
    assert comparison.find_loss(damaged) is None
    (said,) = said_by(admin_client.get(response.url))
    assert "may have been accepted" in said
    assert "Nothing was changed" not in said


@pytest.mark.parametrize("is_button", [False, True])
def test_second_attempt_records_the_owner(damaged, admin_client, monkeypatch, is_button):
    settled = []
    monkeypatch.setattr(ownership, "settle", settled.append)
    go_down_after(damaged, Delete)
    failure_of_the_command()
    come_back(damaged)
    if is_button:
        admin_client.post("/admin/dref_django/ref/health/accept/", {"store": ""})
    else:
        call_command("dref", "accept", stdout=StringIO())
    assert settled == ["default"]
