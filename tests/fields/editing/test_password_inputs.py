"""A `PasswordInput` keeps the value of a ref field out of the page."""

import pytest
from django import forms
from django.contrib import admin

from dref_django import lock
from dref_django.backends import get_backend
from dref_django.core.commands import Read
from dref_django.fields import DRefField
from dref_django.fields.admin import DRefAdminMixin
from dref_django.fields.integrations.snapshots import SnapshotEdit
from tests.fields.shop.models import Article, Author
from tests.fields.submitted import untouched

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("memory")]
PlainForm = forms.modelform_factory(Article, fields=["title", "label"])
PasswordForm = forms.modelform_factory(Article, PlainForm, widgets={"label": forms.PasswordInput})


class BlankKeepsInitial(PasswordForm):
    def clean_label(self):
        return self.cleaned_data["label"] or self.initial["label"]


class BlankKeepsStored(PasswordForm):
    def clean_label(self):
        return self.cleaned_data["label"] or self.instance.label.get()


def row():
    return Article.objects.get()


@pytest.fixture
def stored():
    article = Article.objects.create(title="a", label="secret", author=Author.objects.create())
    return Article.label.at(article.pk)


@pytest.mark.parametrize("disabled", [False, True])
def test_value_is_in_neither_the_new_nor_the_rejected_form(stored, disabled):
    form = PasswordForm(instance=row())
    form.fields["label"].disabled = disabled
    rejected = PasswordForm(untouched(form) | {"title": ""}, instance=row())
    rejected.fields["label"].disabled = disabled
    assert "secret" not in f"{form}{rejected}"


def test_widget_may_be_chosen_late(stored):
    form = PlainForm(instance=row())
    assert "secret" not in form["label"].as_widget(forms.PasswordInput())
    form.fields["label"].widget = forms.PasswordInput()
    assert "secret" not in str(form)


def test_value_is_in_none_of_the_admins_forms(stored, rf, admin_user):
    class Passwords(DRefAdminMixin):
        fields = list_editable = ["label"]
        formfield_overrides = {DRefField: {"widget": forms.PasswordInput}}

    class ArticleAdmin(Passwords, admin.ModelAdmin):
        pass

    class Inline(Passwords, admin.TabularInline):
        model = Article

    request = rf.get("/")
    request.user = admin_user
    for form in (
        ArticleAdmin(Article, admin.site).get_form(request)(instance=row()),
        ArticleAdmin(Article, admin.site).get_changelist_formset(request)(),
        Inline(Author, admin.site).get_formset(request)(instance=row().author),
    ):
        assert 'type="password"' in str(form)
        assert "secret" not in str(form)


@pytest.mark.parametrize("at_first", ["", "secret"])
def test_entry_replaces_a_changed_value_without_an_error_that_names_it(stored, at_first):
    stored.set(at_first)
    data = untouched(PasswordForm(instance=row()))
    stored.set("rotated")
    form = PasswordForm(data | {"label": "typed"}, instance=row())
    assert "rotated" not in str(form)
    form.save()
    assert stored.get() == "typed"


def test_entry_is_saved_even_if_it_equals_the_outdated_initial_value(stored):
    form = PasswordForm({"title": "a", "label": "secret"}, instance=row())
    stored.set("rotated")
    form.save()
    assert stored.get() == "secret"


@pytest.mark.parametrize("is_assigned", [False, True])
def test_blank_erases_the_value_as_for_a_column(stored, is_assigned):
    article = row()
    if is_assigned:
        article.label = "assigned"
    PasswordForm(untouched(PasswordForm(instance=row())), instance=article).save()
    assert stored.get() == ""


@pytest.mark.parametrize("form_class", [PasswordForm, BlankKeepsInitial, BlankKeepsStored])
def test_blank_keeps_a_value_that_arrived_after_an_empty_one_was_shown(stored, form_class):
    stored.delete()
    data = untouched(form_class(instance=row()))
    stored.set("granted")
    version = stored.version()
    rejected = form_class(data | {"title": "", "label": "typed"}, instance=row())
    form_class(untouched(rejected) | {"title": "b"}, instance=row()).save()
    assert (stored.get(), stored.version()) == ("granted", version)


@pytest.mark.parametrize("form_class", [BlankKeepsInitial, BlankKeepsStored])
@pytest.mark.parametrize("rotated", ["never", "before validation", "after validation"])
def test_value_that_the_form_puts_back_is_not_written(stored, form_class, rotated):
    """A write would remove the expiry, or undo the rotation."""
    form = form_class(untouched(form_class(instance=row())), instance=row())
    if rotated == "before validation":
        stored.set("rotated")
    assert form.is_valid()
    if rotated == "after validation":
        stored.set("rotated")
    version = stored.version()
    form.save()
    assert stored.version() == version


def test_form_of_a_draft_reveals_neither_value(stored):
    """Wagtail loads a draft in this way."""
    article = row()
    article.label = SnapshotEdit(stored.name, stored.version(), "drafted secret")
    assert "secret" not in PasswordForm(instance=article)["label"].as_widget()
    BlankKeepsInitial(untouched(PasswordForm(instance=article)), instance=article).save()
    assert stored.get() == "drafted secret"


def test_widget_that_renders_its_value_detects_a_conflict(stored):
    form_class = forms.modelform_factory(Article, PlainForm, widgets={"label": forms.PasswordInput(render_value=True)})
    data = untouched(form_class(instance=row()))
    stored.set("rotated")
    assert form_class(data | {"label": "typed"}, instance=row()).has_error("label", "conflict")


def test_plain_data_is_an_assignment(stored):
    form = PasswordForm({"title": "a", "label": "entered"}, instance=row())
    assert form.is_valid()
    stored.delete()
    form.save()
    assert stored.get() == "entered"


@pytest.mark.parametrize("was_rejected", [False, True])
def test_view_may_store_the_entered_value_itself(stored, was_rejected):
    page = PasswordForm(instance=row())
    if was_rejected:
        page = PasswordForm(untouched(page) | {"title": ""}, instance=row())
    form = PasswordForm(untouched(page) | {"title": "a", "label": "entered"}, instance=row())
    assert form.is_valid()
    form.instance.label.set(form.cleaned_data["label"], ttl="1h")
    assert stored.get() == "entered"


def test_plain_data_saves_the_fallback_that_initial_proposes(stored):
    BlankKeepsInitial({"title": "a", "label": ""}, instance=row(), initial={"label": "proposed"}).save()
    assert stored.get() == "proposed"


def test_plain_data_does_not_bring_back_the_instances_older_value(stored):
    article = Article.objects.with_refs().get()
    stored.set("rotated")
    BlankKeepsInitial({"title": "a", "label": ""}, instance=article).save()
    assert stored.get() == "rotated"


@pytest.mark.parametrize("has_saved", [False, True])
def test_plain_data_keeps_a_rotation_while_the_view_waits_for_a_lock(stored, has_saved):
    article = row()
    if has_saved:
        article.label = "revoked"
        article.save()
    form = BlankKeepsInitial({"title": "a", "label": ""}, instance=article)
    stored.set("rotated")
    with lock(article):
        form.save()
    assert stored.get() == "rotated"


@pytest.mark.parametrize("mask", ["", "xxxx"])
def test_conflict_does_not_quote_a_text_that_the_form_has_masked(stored, mask):
    data = untouched(PlainForm(instance=row(), initial={"label": mask}))
    form = PlainForm(data | {"label": "typed", "initial-label": mask}, instance=row())
    assert form.has_error("label", "conflict")
    assert "secret" not in str(form)


class Masked(forms.TextInput):
    def format_value(self, value):
        return "****"


class MaskedNumber(forms.NumberInput):
    def format_value(self, value):
        return None


class MaskKeepsStored(forms.modelform_factory(Article, PlainForm, widgets={"label": Masked})):
    def clean_label(self):
        entry = self.cleaned_data["label"]
        return self.initial["label"] if entry == "****" else entry


def test_masking_widget_keeps_the_value_out_of_the_page(stored):
    page = MaskKeepsStored(instance=row())
    rejected = MaskKeepsStored(untouched(page) | {"title": ""}, instance=row())
    assert "secret" not in f"{page}{rejected}"


def test_conflict_does_not_quote_what_the_widget_would_mask(stored):
    stored.set("")
    data = untouched(MaskKeepsStored(instance=row()))
    stored.set("secret")
    form = MaskKeepsStored(data | {"label": "typed"}, instance=row())
    assert form.has_error("label", "conflict")
    assert "secret" not in str(form)


def test_open_form_of_one_row_does_not_reveal_the_masked_text_of_another(stored):
    masked = row()
    data = untouched(PlainForm(instance=Article.objects.create(title="own"))) | {"label": "typed"}
    for _ in range(2):
        form = PlainForm(data, instance=masked)
        assert "to ***." in form.errors["label"][0]
        data = untouched(form) | {"initial-label-conflict": ""}


def test_masking_widget_keeps_a_number_out_of_the_page():
    form_class = forms.modelform_factory(Article, fields=["stock"], widgets={"stock": MaskedNumber})
    assert "2233" not in untouched(form_class(instance=Article.objects.create(stock=2233))).values()


@pytest.mark.parametrize(("entry", "expected"), [("****", "secret"), ("typed", "typed")])
def test_masked_value_keeps_its_expiry(stored, entry, expected):
    stored.set("secret", ttl="1h")
    MaskKeepsStored(untouched(MaskKeepsStored(instance=row())) | {"label": entry}, instance=row()).save()
    assert stored.get() == expected
    assert get_backend().execute([Read(stored.name)])[0].left is not None


def test_themes_localized_input_is_no_mask(settings):
    class Themed(forms.TextInput):
        pass

    settings.USE_THOUSAND_SEPARATOR = True
    form_class = forms.modelform_factory(
        Article, fields=["stock"], widgets={"stock": Themed}, localized_fields=["stock"]
    )
    data = untouched(form_class(instance=Article.objects.create(stock=1200)))
    row().stock.decrement()
    form_class(data, instance=row()).save()
    assert row().stock.get() == 1199
