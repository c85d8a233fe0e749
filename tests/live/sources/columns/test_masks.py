"""A cell is live only if it shows what its row has loaded or saved."""

import copy
from contextlib import contextmanager
from decimal import Decimal

import pytest
from django.contrib.auth.models import Group
from django.core.cache import cache
from django.db import connections
from django.db.models import F
from django.utils.functional import SimpleLazyObject

from dref_django import track
from tests.live.sources.columns.models import Incident, OpenTicket, Ticket
from tests.live.sources.columns.pages import ALIAS, render

pytestmark = [pytest.mark.usefixtures("database"), pytest.mark.django_db]


@pytest.fixture
def ticket(database):
    return Ticket.objects.get(pk=Incident.objects.create(note="carol@example.org", extra={"to": "carol"}).pk)


def is_live(source, row):
    return "dref.column:" in render(source, t=row).html


@contextmanager
def no_queries():
    with connections[ALIAS].execute_wrapper(lambda _, sql, *__: pytest.fail(sql)):
        yield


@pytest.mark.parametrize(
    "load",
    [
        Ticket.objects.get,
        OpenTicket.objects.get,
        Incident.objects.get,
        lambda: Ticket.objects.only("stock").get(),
        lambda: Ticket.objects.create(note="dan@example.org"),
        lambda: SimpleLazyObject(Ticket.objects.get),
    ],
)
def test_mask_is_shown_and_not_watched(ticket, load):
    row = load()
    row.note = "***"
    element = render("{% dref t.note %}", t=row)
    assert (element.text, element.attributes) == ("***", {})
    assert is_live("{% dref t.stock %}", row)


@pytest.mark.parametrize(
    "source",
    [
        "{% dref t.stock|floatformat %}",
        "{% dref_flag t.stock %}{% enddref_flag %}",
        '{% dref_attr t.stock "title" 1="last" %}',
        "{% dref_progress t.stock %}",
        '{% dref_progress "sold" max=t.stock %}',
        "{% dref_chart t.stock %}",
    ],
)
def test_no_tag_watches_a_draft(ticket, source):
    assert is_live(source, ticket)
    ticket.stock = 1
    assert not is_live(source, ticket)


def test_block_follows_a_masked_column(ticket):
    ticket.note = "***"
    assert is_live("{% dref_block t.note %}{{ t.note }}{% enddref_block %}", ticket)


def test_json_that_is_masked_in_place_is_not_watched(ticket):
    with no_queries():
        assert is_live("{% dref t.extra.to %}", ticket)
    ticket.extra["to"] = "***"
    assert not is_live("{% dref t.extra.to %}", ticket)


def test_saving_another_column_does_not_make_a_mask_live(ticket):
    ticket.note = "***"
    ticket.save(update_fields=["stock"])
    assert not is_live("{% dref t.note %}", ticket)


def test_copied_or_cached_row_knows_its_own_values(django_assert_num_queries):
    track(Group, live=["name"])
    group = Group.objects.create(name="secret")
    cache.set("group", group)
    with django_assert_num_queries(0):
        assert is_live("{% dref t.name %}", cache.get("group"))
    cache.delete("group")
    group.name = "***"
    other = copy.copy(group)
    other.pk = None
    other.save()
    assert not is_live("{% dref t.name %}", group)


def test_loaded_and_saved_values_need_no_query(ticket):
    outdated = Ticket.objects.get()
    ticket.total = Decimal("1.23456")  # the database rounds it
    ticket.save()
    with no_queries():
        assert all(is_live("{% dref t.total %}", row) for row in (ticket, outdated))


def test_value_that_has_reached_the_database_in_another_way_stays_live(ticket):
    Ticket.objects.update(stock=3)
    ticket.refresh_from_db(fields=["stock", "double"])
    assert is_live("{% dref t.stock %}{% dref t.double %}", ticket)
    Ticket.objects.update(stock=4)
    ticket.stock = 4
    assert is_live("{% dref t.stock %}", ticket)
    ticket.stock = F("stock") + 1
    ticket.save()
    assert is_live("{% dref t.stock %}", ticket)
    assert is_live("{% dref t.stock %}", Ticket.objects.only("note").get())


def test_only_the_first_tag_on_a_refreshed_column_makes_a_query(ticket):
    Ticket.objects.update(stock=3)
    ticket.refresh_from_db()
    assert is_live("{% dref t.stock %}", ticket)
    with no_queries():
        assert is_live("{% dref t.stock %}", ticket)
    ticket.stock = 99
    assert not is_live("{% dref t.stock %}", ticket)
    assert not is_live("{% dref t.stock %}", ticket)
