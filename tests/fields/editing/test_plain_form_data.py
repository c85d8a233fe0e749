"""Form data without the hidden input, as tests and scripts send it, acts on a ref field as it does on a column."""

import pytest
from django import forms
from django.forms import modelform_factory, modelformset_factory
from django.http import HttpResponse

from tests.admin.forms import Form
from tests.fields.shop.models import Article

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("memory")]
ArticleForm = modelform_factory(Article, fields=["title", "views", "featured", "label"])


@pytest.fixture
def article():
    Article.objects.create(title="a", views=5, featured=True, label="x")
    return Article.objects.get()


def values():
    row = Article.objects.get()
    return row.title, row.views.get(), row.featured.get(), row.label.get()


def test_it_replaces_what_is_stored(article):
    form = ArticleForm({"title": "b", "views": "7", "label": "y"}, instance=article)
    assert form.is_valid(), form.errors
    Article.objects.get().views.increment()
    form.save()
    assert values() == ("b", 7, False, "y")


def test_equal_values_are_neither_changes_nor_written(article):
    version = article.views.version()
    form = ArticleForm({"title": "b", "views": "5", "featured": "on", "label": "x"}, instance=article)
    form.save()
    assert (form.changed_data, article.views.version()) == (["title"], version)


def test_it_replaces_a_value_that_was_assigned_before(article):
    article.views = 9
    ArticleForm({"title": "a", "views": "5"}, instance=article).save()
    assert values()[1] == 5


def test_a_left_out_input_keeps_its_value_and_an_empty_one_empties_it(article):
    ArticleForm({"title": "b", "views": "5"}, instance=article).save()
    assert values()[3] == "x"
    ArticleForm({"title": "b", "views": "5", "label": ""}, instance=article).save()
    assert values()[3] == ""


def test_the_form_may_fill_in_a_left_out_input(article):
    class Filling(ArticleForm):
        def clean_label(self):
            return self.cleaned_data["label"] or "filled"

    Filling({"title": "b", "views": "5"}, instance=article).save()
    assert values()[3] == "filled"


def test_a_formset_sees_that_a_flag_is_switched_off(article):
    data = {"form-TOTAL_FORMS": "1", "form-INITIAL_FORMS": "1", "form-0-id": article.pk}
    modelformset_factory(Article, fields=["featured"])(data).save()
    assert values()[2] is False


def test_an_entry_survives_a_mistake_in_another_input(article):
    refused = ArticleForm({"title": "", "views": "7"}, instance=article)
    again = Form(HttpResponse(f"<form novalidate>{refused}</form>")).data
    ArticleForm(again | {"title": "b"}, instance=article).save()
    assert values()[:2] == ("b", 7)


def test_a_new_row_gets_the_default_of_an_optional_counter_that_is_left_out():
    form = modelform_factory(Article, fields=["views", "stock"])({})
    for field in form.fields.values():
        field.required = False
    row = form.save()
    assert (row.views.get(), row.stock.get()) == (0, 10)


def test_a_form_field_with_another_name_checks_its_value():
    class Rename(forms.Form):
        new_label = Article._meta.get_field("label").formfield()

    assert Rename({"new_label": "x" * 2_000_000}).has_error("new_label", "invalid")


def test_a_declared_form_field_gets_advice_that_keeps_its_validation(article):
    class Declared(ArticleForm):
        label = forms.ChoiceField(choices=[("y", "y")])

    class Repaired(ArticleForm):
        label = Article._meta.get_field("label").formfield()

    data = {"title": "b", "views": "5", "label": "y"}
    with pytest.raises(TypeError, match=r"Move its choices and validators to the model field\. .*\.formfield\(\)"):
        Declared(data, instance=article).save()
    Repaired(data, instance=article).save()
    assert values()[3] == "y"


def test_a_formset_saves_an_entered_number(article):
    data = {"form-TOTAL_FORMS": "1", "form-INITIAL_FORMS": "1", "form-0-id": article.pk, "form-0-views": "7"}
    modelformset_factory(Article, fields=["views"])(data).save()
    assert values()[1] == 7
