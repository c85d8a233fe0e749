"""A model form reports somebody else's change once, and the next Save replaces it."""

import pytest
from django.forms import TextInput, modelform_factory, modelformset_factory

from dref_django import Conflict
from dref_django.backends import get_backend
from dref_django.core.commands import Read
from tests.fields.shop.models import Article
from tests.fields.submitted import untouched

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("memory")]
Form = modelform_factory(Article, fields=["title", "views", "featured", "label", "reactions"])
EDITS = [
    ("views", "100", 100, 6),
    ("label", "mine", "mine", "theirs"),
    ("reactions", '{"a": 1}', {"a": 1}, {"b": 2}),
]


@pytest.fixture
def article():
    return Article.objects.create(title="a", views=5, label="first")


def submitted(page, **entries):
    return Form(untouched(page) | entries, instance=Article.objects.get())


def opened():
    """Returns a form that shows the current values."""
    return Form(instance=Article.objects.get())


@pytest.mark.parametrize(("name", "entry", "mine", "theirs"), EDITS)
def test_second_save_wins(article, name, entry, mine, theirs):
    page = opened()
    getattr(article, name).set(theirs)
    rejected = submitted(page, **{name: entry})
    assert rejected.has_error(name, "conflict")
    submitted(rejected).save()
    assert getattr(article, name).get() == mine


@pytest.mark.parametrize(("name", "entry", "mine"), [*(edit[:3] for edit in EDITS), ("featured", "on", True)])
def test_value_that_is_stored_already_is_no_conflict(article, name, entry, mine):
    """As after a double click on Save."""
    page = opened()
    for _ in range(2):
        submitted(page, **{name: entry}).save()
    assert getattr(article, name).get() == mine


def test_conflict_can_be_answered_with_the_first_value(article):
    page = opened()
    article.label.set("theirs")
    form = submitted(submitted(page, label="mine"), label="first")
    form.save()
    assert (article.label.get(), form.changed_data) == ("first", ["label"])


def test_same_data_is_rejected_again(article):
    """As after a double click: only the page with the error may replace the value."""
    page = opened()
    article.views.increment()
    assert [submitted(page, views="100").is_valid() for _ in range(2)] == [False, False]


def test_further_change_is_reported_too(article):
    page = opened()
    for theirs in ("second", "third"):
        article.label.set(theirs)
        page = submitted(page, label="mine")
        assert page.has_error("label", "conflict")
        assert f" to {theirs}." in page.errors["label"][0]
    submitted(page).save()
    assert article.label.get() == "mine"


def test_change_after_the_second_validation_is_not_lost(article):
    page = opened()
    article.label.set("second")
    form = submitted(submitted(page, label="mine"))
    assert form.is_valid()
    article.label.set("third")
    with pytest.raises(Conflict):
        form.save()
    assert article.label.get() == "third"


def test_busy_counter_can_be_reset_and_keeps_its_expiry(article):
    article.views.set(5, ttl="1h")
    page = opened()
    article.views.increment()
    rejected = submitted(page, views="0")
    assert rejected.has_error("views", "conflict")
    article.views.increment()
    form = submitted(rejected)
    assert form.is_valid()
    article.views.increment()
    form.save()
    assert article.views.get() == 0
    assert get_backend().execute([Read(article.views.name)])[0].left is not None


def test_report_survives_another_error(article):
    page = opened()
    article.label.set("theirs")
    invalid = submitted(submitted(page, label="mine"), title="")
    assert list(invalid.errors) == ["title"]
    submitted(invalid, title="b").save()
    assert article.label.get() == "mine"


@pytest.mark.parametrize(("entry", "expected"), [("5", 7), ("6", 7), ("7", 7), ("60", 60)])
def test_first_or_reported_number_withdraws_the_edit_of_a_counter(article, entry, expected):
    formset_class = modelformset_factory(Article, fields=["views"], extra=0)
    data = untouched(formset_class())
    article.views.increment()
    rejected = formset_class(data | {"form-0-views": "100"})
    data = untouched(rejected) | {"form-0-views": entry}
    article.views.increment()
    formset_class(data).save()
    assert article.views.get() == expected


@pytest.mark.parametrize(("name", "entry", "theirs"), [(name, entry, theirs) for name, entry, _, theirs in EDITS])
def test_other_value_can_be_kept(article, name, entry, theirs):
    page = opened()
    ref = getattr(article, name)
    ref.set(theirs)
    invalid = submitted(submitted(page, **{name: entry}), **{f"initial-{name}-keep": "on", "title": ""})
    assert list(invalid.errors) == ["title"]
    version = ref.version()
    form = submitted(invalid, title="b")
    form.save()
    assert (form.changed_data, form.cleaned_data[name]) == (["title"], theirs)
    assert (ref.get(), ref.version()) == (theirs, version)


def test_conflict_page_of_the_previous_release_replaces_a_counter(article):
    page = opened()
    article.views.increment()
    submitted(page, views="100", **{"initial-views-conflict": "any"}).save()
    assert article.views.get() == 100


def test_formset_quotes_the_text_of_each_row_with_one_more_input(article):
    second = Article.objects.create(title="b")
    formset_class = modelformset_factory(Article, fields=["label"], extra=0)
    data = untouched(formset_class())
    second.label.set("theirs")
    assert " to theirs." in formset_class(data | {"form-1-label": "mine"}).errors[1]["label"][0]
    assert [name for name in data if name.endswith("-open")] == ["initial-form-label-open"]


def test_only_the_inputs_of_a_stored_row_are_not_restored_by_browsers(article):
    assert 'autocomplete="off"' in str(opened()["label"])
    assert "autocomplete" not in f"{opened()['title']}{Form()}"
    own = modelform_factory(Article, fields=["label"], widgets={"label": TextInput({"autocomplete": "email"})})
    assert 'autocomplete="email"' in str(own(instance=article))


def test_get_works_after_an_invalid_form_without_hidden_inputs(article):
    assert not Form({"title": "", "label": "mine"}, instance=article).is_valid()
    assert article.label.get() == "first"
