"""What an edit form does with a value that its `initial` proposes for a ref field."""

from uuid import UUID, uuid4

import pytest
from django.db import models
from django.forms import model_to_dict, modelform_factory, modelformset_factory
from django.test.utils import isolate_apps

from dref_django.fields import DRefField
from tests.fields.shop.models import Article, Offer
from tests.fields.submitted import untouched

pytestmark = pytest.mark.django_db(transaction=True)
StockForm = modelform_factory(Article, fields=["stock"])


def accepted(**entries):
    """Returns the submitted form of a page that proposed a stock of 50."""
    data = untouched(StockForm(instance=Article.objects.get(), initial={"stock": 50}))
    return StockForm(data | entries, instance=Article.objects.get(), initial={"stock": 50})


@pytest.fixture
def stock(memory):
    return Article.stock.at(Article.objects.create(stock=10).pk)


def test_form_may_turn_off_the_hidden_input(stock):
    class Overwriting(StockForm):
        def __init__(self, *args, **kwargs):
            super().__init__(*args, **kwargs)
            self.fields["stock"].show_hidden_initial = False

    data = untouched(Overwriting(instance=Article.objects.get()))
    stock.decrement()
    Overwriting(data, instance=Article.objects.get()).save()
    assert stock.get() == 10


@pytest.mark.parametrize("entry", [50, 40])
def test_proposal_is_saved(stock, entry):
    accepted(stock=entry).save()
    assert stock.get() == entry


def test_outdated_copy_from_the_same_instance_undoes_no_sale(stock):
    row = Article.objects.get()
    copy = model_to_dict(row)
    stock.decrement()
    data = untouched(StockForm(instance=row, initial=copy))
    StockForm(data, instance=Article.objects.get(), initial=copy).save()
    assert stock.get() == 9


def test_proposal_that_only_the_page_had_is_saved(stock):
    data = untouched(StockForm(instance=Article.objects.get(), initial={"stock": 50}))
    StockForm(data, instance=Article.objects.get()).save()
    assert stock.get() == 50


def test_proposal_that_was_assigned_to_the_pages_instance_is_saved(stock):
    row = Article.objects.get()
    row.stock = 50
    StockForm(untouched(StockForm(instance=row)), instance=Article.objects.get()).save()
    assert stock.get() == 50


def test_proposal_that_changes_the_initial_list_in_place_is_saved(memory):
    form_class = modelform_factory(Offer, fields=["mails"])
    Offer.objects.create(mails=["a"])
    page = form_class(instance=Offer.objects.get())
    page.initial["mails"] += ["b"]
    form_class(untouched(page), instance=Offer.objects.get()).save()
    assert Offer.objects.get().mails.get() == ["a", "b"]


def test_stored_values_are_no_proposal(memory):
    form_class = modelform_factory(Offer, fields="__all__")
    Offer.objects.create(title="a\r\nb", remark="")
    data = untouched(form_class(instance=Offer.objects.get()))
    assert {f"initial-{name}" for name in form_class.base_fields} <= data.keys()


@isolate_apps("tests.fields.shop")
def test_computed_default_does_not_fill_an_extra_form(memory):
    token = DRefField(default=uuid4, missing=UUID(int=0))
    model = type("Invitation", (models.Model,), {"__module__": Article.__module__, "token": token})
    formset_class = modelformset_factory(model, fields=["token"])
    data = untouched(formset_class(queryset=model.objects.none()))
    assert not formset_class(data, queryset=model.objects.none()).has_changed()
