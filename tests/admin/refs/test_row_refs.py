"""The admin and the shell change the value of a ref field by the field's rules, and keep a way back."""

import pytest
from asgiref.sync import async_to_sync
from django.contrib.admin.models import LogEntry
from django.db import connection, transaction

from dref_django import InvalidValue, backends
from dref_django.core.commands import Read
from dref_django.fields.databases.ownership import Ownership
from dref_django.fields.row_state import UnsavedRow
from dref_django.live.page import writes
from dref_django.refs import catalog
from dref_django.refs.history import journal
from dref_django.testing import isolate
from tests.admin.conftest import ROOT, change_url
from tests.admin.forms import Form
from tests.admin.history_rows import revert
from tests.admin.page_text import said, words
from tests.fields.shop.models import Ticket
from tests.management.conftest import dref

pytestmark = pytest.mark.django_db
WRONG = [("priority", "-5", "greater than or equal to 0"), ("state", "bogus", "not a valid choice")]


@pytest.fixture
def ticket(db, django_capture_on_commit_callbacks):
    with isolate():
        with django_capture_on_commit_callbacks(execute=True):
            row = Ticket.objects.create()
        row.priority.set(3)
        yield row


def save(client, name, text):
    url = change_url(name)
    return client.post(url, Form(client.get(url)).edited({"Value": text}), follow=True)


def undeclared(client):
    return [row["ref"].name for row in client.get(ROOT, {"undeclared": 1}).context["rows"]]


def delete_without_django(ticket):
    with connection.cursor() as cursor:
        cursor.execute(f"DELETE FROM {Ticket._meta.db_table}")  # noqa: S608


@pytest.mark.parametrize(("field", "text", "error"), WRONG)
def test_wrong_value_is_rejected_everywhere(superuser, ticket, field, text, error):
    ref = getattr(ticket, field)
    before = ref.get()
    as_json = text if field == "priority" else f'"{text}"'
    assert error in words(save(superuser, ref.name, text))
    assert error in words(superuser.post(change_url(ref.name), {"version": ref.version(), "value": as_json}))
    outcome = dref("set", ref.name, "--", text)
    assert (outcome.code, error in outcome.err) == (2, True)
    with pytest.raises(InvalidValue, match=error):
        async_to_sync(writes.put)(ref.name, "default", as_json)
    assert ref.get() == before


def test_choices_are_shown_and_accepted(superuser, ticket):
    assert "done (Closed)" in words(save(superuser, ticket.state.name, "done"))
    assert ticket.state.get() == "done"


def test_addition_must_give_a_valid_sum(ticket):
    assert dref("add", ticket.priority.name, "--", "-4").code == 2
    assert dref("add", ticket.priority.name, "--", "-3").out == "0\n"


def test_change_can_be_reverted(superuser, ticket):
    page = save(superuser, ticket.priority.name, "9")
    assert page.context["changes"][0]["record"].actor == "superuser"
    revert(superuser, page, 0)
    assert ticket.priority.get() == 3


def test_history_expires_and_is_deleted_with_the_row(ticket, django_capture_on_commit_callbacks):
    name = ticket.priority.name
    for value in "45":
        dref("set", name, value)
    assert [record.new for record in catalog.records(name)] == [5, 4]
    assert backends.get_backend().execute([Read(journal(name))])[0].left is not None
    with django_capture_on_commit_callbacks(execute=True):
        ticket.delete()
    assert catalog.records(name) == []


def test_value_without_a_row_is_listed_and_can_be_deleted(superuser, ticket):
    name = ticket.priority.name
    save(superuser, name, "9")
    form = Form(superuser.get(change_url(name))).edited({"Value": "10"})
    assert undeclared(superuser) == []
    delete_without_django(ticket)
    assert undeclared(superuser) == [name]

    page = superuser.post(change_url(name), form, follow=True)
    assert said(page) == ["Nothing was changed, because the row of this value no longer exists."]
    assert "The row of this value no longer exists" in words(page)
    assert ("Delete" in words(page), "Save" in words(page)) == (True, False)
    answer = superuser.post(page.context["removal"], {"version": page.context["version"]}, follow=True)
    assert said(answer) == [f"“{name}” was deleted."]
    assert (undeclared(superuser), catalog.records(name)) == ([], [])
    for entry in LogEntry.objects.all():  # "Recent actions" has no link for a deletion
        assert entry.is_deletion() or superuser.get(entry.get_admin_url(), follow=True).status_code == 200


def test_value_of_another_database_is_not_called_a_leftover(superuser, ticket, monkeypatch):
    delete_without_django(ticket)
    monkeypatch.setattr(Ownership, "foreign_owner", lambda self: "the production database")
    assert undeclared(superuser) == []


@pytest.mark.django_db(transaction=True)
def test_commit_never_replaces_a_change_by_name():
    with isolate():
        row = Ticket.objects.create(priority=3)
        with transaction.atomic():
            row.priority = 5
            row.save()
            with pytest.raises(UnsavedRow, match="the commit would replace this change"):
                catalog.put(row.priority.name, 6, expect=None)
            with pytest.raises(UnsavedRow, match="the commit would replace this change"):
                catalog.remove(row.priority.name, expect=None)
