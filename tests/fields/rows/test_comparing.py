"""A row's attribute is compared by value where that is known, and never hashed."""

import heapq
import queue

import pytest
from django import forms
from django.core.validators import EMPTY_VALUES
from django.template import Context, Template

from dref_django import InvalidValue
from dref_django.signals import dref_changed
from tests.fields.shop.models import Article, Mood, Offer, Ticket
from tests.support.patience import PATIENCE

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("memory")]


@pytest.mark.parametrize("make", [Ticket, Ticket.objects.create])
def test_rows_compare_by_value_but_lookups_raise(make):
    one, other = make(), make()
    assert one.state == one.state == other.state
    one.state = "done"
    assert one.state != other.state
    with pytest.raises(TypeError, match="loaded"):
        assert one.state in {"new", "done"}


def test_rows_are_sorted_by_tuples():
    for views, title in [(3, "b"), (1, "c"), (3, "a")]:
        Article.objects.create(views=views, title=title)
    rows = Article.objects.all()
    assert [row.title for row in sorted(rows, key=lambda row: (row.views, row.title))] == ["c", "a", "b"]
    assert heapq.nlargest(1, rows, key=lambda row: row.views)[0].views.loaded == 3


@pytest.mark.parametrize(
    "change",
    [
        lambda row: row.views.increment(),
        lambda row: setattr(row, "views", 9),
        lambda row: row.refresh_from_db(),
        lambda row: row.refresh_from_db(fields=["views"]),
    ],
)
def test_attribute_that_may_stand_for_an_old_value_is_not_compared(change):
    Article.objects.create(views=3)
    row = Article.objects.get()
    before = row.views
    change(row)
    for now in (row, Article.objects.get()):
        with pytest.raises((TypeError, InvalidValue), match="loaded"):
            assert before == now.views


def test_contexts_that_show_one_row_twice_can_be_compared():
    Article.objects.create(views=3)
    first, second = ({"count": Article.objects.get().views} for _ in range(2))
    assert Template("{{ count }}").render(Context(first)) == "3"
    assert first == second


def test_sender_of_a_signal_compares_by_name():
    one, other = Article.objects.create(views=1), Article.objects.create(views=2)
    senders = queue.Queue()

    def receiver(sender, **_):
        senders.put(sender)

    dref_changed.connect(receiver, one.views)
    try:
        one.views.set(2)
        sender = senders.get(timeout=PATIENCE)
    finally:
        dref_changed.disconnect(receiver, one.views)
    assert (sender == one.views, sender == other.views) == (True, False)


def test_refs_from_at_compare_by_name():
    ticket = Ticket.objects.create()
    assert Ticket.state.at(ticket.pk) == ticket.state
    assert len({Ticket.state.at(1), Ticket.state.at(1), Ticket.state.at(2)}) == 2


def test_attribute_equals_itself():
    state = Ticket.objects.create().state
    assert state == state


@pytest.mark.parametrize("value", ["", None, "a"])
def test_comparison_with_an_empty_value_is_that_of_the_value(value):
    def answers(ref):
        return ref == "", ref != "", ref == None, ref in EMPTY_VALUES  # noqa: E711

    saved = Offer.objects.create(remark=value)
    for ref in (Offer(remark=value).remark, saved.remark, Offer.objects.get().remark, Offer.remark.at(saved.pk)):
        assert answers(ref) == answers(value)
    with pytest.raises(TypeError, match="cannot be compared"):
        assert saved.remark == "a"


def test_plain_form_validates_an_attribute():
    class Note(forms.Form):
        text = forms.CharField()

    assert [Note({"text": Offer.objects.create(title=text).title}).is_valid() for text in ("a", "")] == [True, False]


def test_value_that_compares_only_with_its_own_class_is_not_empty(monkeypatch):
    monkeypatch.setattr(Mood, "__eq__", lambda self, other: vars(self) == vars(other))
    assert Article.objects.create(mood=Mood()).mood not in EMPTY_VALUES


def test_empty_choice_has_no_label(monkeypatch):
    monkeypatch.setattr(Ticket._meta.get_field("state"), "ref_default", None)
    assert Ticket.objects.create().get_state_display() is None
