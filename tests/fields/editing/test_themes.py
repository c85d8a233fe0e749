"""In the admin, the input of a ref field is the widget that the theme has for a column."""

from decimal import Decimal

import pytest
from django import forms
from django.contrib import admin
from django.db import models
from django.http import HttpResponse
from django.utils import translation

from dref_django.fields import DRefCounterField
from dref_django.fields.admin import DRefAdminMixin
from tests.admin.forms import Form
from tests.fields.shop.models import Article, Offer

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("memory")]


class RichText(forms.Textarea):
    pass


class Themed(DRefAdminMixin, admin.ModelAdmin):
    formfield_overrides = {
        models.BigIntegerField: {"widget": forms.NumberInput({"class": "number"})},
        models.BooleanField: {"widget": forms.CheckboxInput({"class": "switch"})},
        models.CharField: {"widget": forms.TextInput({"class": "line"})},
        models.TextField: {"widget": RichText({"class": "area"})},
    }

    def formfield_for_choice_field(self, db_field, request, **kwargs):
        return super().formfield_for_choice_field(db_field, request, widget=forms.Select({"class": "menu"}))


def form_class(model_admin, model, *names):
    callback = lambda field, **kwargs: model_admin(model, admin.site).formfield_for_dbfield(field, None, **kwargs)  # noqa: E731
    return forms.modelform_factory(model, fields=names, formfield_callback=callback)


def test_each_kind_of_input():
    fields = form_class(Themed, Article, "views", "featured", "label", "mood").base_fields
    assert [each.widget.attrs["class"] for each in fields.values()] == ["number", "switch", "line", "area"]
    assert type(fields["mood"].widget) is forms.Textarea


def test_values_are_shown_and_read_as_before():
    offer = Offer.objects.create()
    offer_form = form_class(Themed, Offer, "price", "carrier")
    with translation.override("de"):
        html = str(offer_form(instance=offer))
        data = Form(HttpResponse(f"<form novalidate>{html}</form>")).data
        offer_form(data | {"price": "49,90"}, instance=offer).save()
    assert 'type="text" name="price" value="50,00" class="line"' in html
    assert ('class="menu"' in html, data["carrier"]) == (True, "dhl")
    assert (offer.price.get(), offer.carrier.version()) == (Decimal("49.90"), 0)


def test_a_widget_that_the_project_chose_for_ref_fields_stays():
    class Own(Themed):
        formfield_overrides = Themed.formfield_overrides | {DRefCounterField: {"widget": forms.TextInput}}

    assert "class" not in form_class(Own, Article, "views").base_fields["views"].widget.attrs


@pytest.mark.parametrize("model_admin", [admin.ModelAdmin, Themed])
def test_only_the_server_checks_the_least_value_of_a_counter(model_admin):
    """With that `min`, the arrows of the input do nothing in Chrome."""
    form = form_class(model_admin, Article, "views")({"views": -(2**63) - 1})
    assert " min=" not in str(form["views"])
    assert form.has_error("views", "min_value")


def test_a_minimum_that_the_project_chose_stays():
    field = Themed(Article, admin.site).formfield_for_dbfield(Article._meta.get_field("views"), None, min_value=0)
    assert field.widget.attrs["min"] == 0


def test_a_counters_widget_keeps_its_own_limits():
    field = Article._meta.get_field("views").formfield(widget=forms.NumberInput({"min": 0, "max": 10}))
    assert field.widget.attrs == {"min": 0, "max": 10}


def test_a_maximum_that_the_project_chose_stays():
    field = Themed(Article, admin.site).formfield_for_dbfield(Article._meta.get_field("views"), None, max_value=10)
    assert field.widget.attrs["max"] == 10
