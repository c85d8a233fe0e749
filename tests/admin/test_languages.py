"""The owner's pages are in the user's language. The operator's pages and the shell stay English."""

import re
from datetime import timedelta
from decimal import Decimal
from html import unescape

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.contrib import admin
from django.core.management import CommandError, call_command
from django.forms import modelform_factory
from django.template import Context, Template
from django.urls import path
from django.utils import translation
from django.utils.translation import gettext_lazy

from dref_django import DRef, Flag
from dref_django.testing import isolate
from tests.admin.conftest import ROOT, change_url
from tests.admin.forms import Form
from tests.admin.page_text import words
from tests.fields.shop.models import Offer

pytestmark = pytest.mark.django_db
urlpatterns = i18n_patterns(path("admin/", admin.site.urls))
FORM = f"{ROOT}settings/tests.admin.test_5Flanguages.Laden/form/"


class Laden:
    preis = DRef("laden.preis", Decimal("49.90"), history=5)
    dauer = DRef("laden.dauer", timedelta(minutes=90))
    gruss = DRef("laden.gruss", gettext_lazy("Yes"))
    kasse = Flag("laden.kasse", history=5)


@pytest.fixture(autouse=True)
def stored():
    with isolate(), translation.override("en"):
        Laden.preis.set(Decimal(40))
        Laden.preis.set(Decimal(50))
        Laden.kasse.roll_out(percent=10, groups=["vip"], staff=True, exclude_users=[987])
        yield


@pytest.mark.parametrize("language", ["ja", "zh-hans"])
@pytest.mark.parametrize("page", [FORM, "settings/laden.preis/change/", "flags/laden.kasse/change/", "flags/?q=laden"])
def test_owners_pages_have_no_english(client_of, language, page):
    with translation.override(language):
        text = words(client_of("owner").get(page if page == FORM else ROOT + page))
    data = {"laden", "preis", "dauer", "gruss", "kasse", "vip", "country", "company", "america", "chicago"}
    assert "laden" in text.lower() or "preis" in text.lower() or "kasse" in text.lower()
    assert set(re.findall(r"[a-z]{3,}", text.lower())) <= data


def test_mistake_is_explained_in_one_language(client_of):
    owner = client_of("owner")
    with translation.override("de"):
        answer = owner.post(FORM, Form(owner.get(FORM)).edited({"Preis": "viel"}))
    assert "Bitte eine Zahl eingeben. Zum Beispiel: 49,90" in words(answer)


@pytest.mark.parametrize("page", ["locks/", "schedules/", "logs/", "laden.dauer/change/", "laden.kasse/change/"])
def test_operators_pages_are_the_same_in_every_language(superuser, page):
    english = words(superuser.get(ROOT + page))
    with translation.override("de"):
        german = superuser.get(ROOT + page)
    assert words(german) == english != ""
    assert 'class="dref" lang="en"' in german.content.decode()


def test_operator_types_in_the_formats_of_the_users_language(superuser):
    address = change_url("laden.preis")
    with translation.override("de"):
        form = Form(superuser.get(address))
        assert "Enter a number. For example: 49,90" in words(superuser.post(address, form.edited({"Value": "viel"})))
        superuser.post(address, form.edited({"Value": "1,299"}))
    assert Laden.preis.get() == Decimal("1.299")


@pytest.mark.urls(__name__)
def test_links_of_the_operators_pages_keep_the_language_in_their_address(superuser, settings):
    settings.MIDDLEWARE = ["django.middleware.locale.LocaleMiddleware", *settings.MIDDLEWARE]
    html = superuser.get(f"/de{change_url('laden.preis')}").content.decode()
    assert set(re.findall(r'(?:href|action)="/([\w-]+)/admin/', html)) == {"de", "static"}


def test_shell_reads_the_sites_formats_and_answers_in_english():
    with translation.override("de"):
        call_command("dref", "set", "laden.preis", "1,299")
        with pytest.raises(CommandError, match=r"Enter a number\. For example: 49,90"):
            call_command("dref", "set", "laden.preis", "viel")
        assert translation.get_language() == "de"
    assert Laden.preis.get() == Decimal("1.299")


def test_translated_default_follows_the_reader_until_a_text_is_saved(client_of):
    owner = client_of("owner")
    assert Laden.gruss.peek() == "Yes"
    with translation.override("de"):
        assert (Laden.gruss.peek(), Laden.gruss.get()) == ("Ja", "Ja")
        form = Form(owner.get(FORM))
        assert form["Gruss"] == "Ja"
        owner.post(FORM, form.edited({"Preis": "7"}))
        assert (Laden.preis.get(), Laden.gruss.version()) == (7, 0)
        owner.post(FORM, form.edited({"Gruss": "Hallo"}))
    assert Laden.gruss.get() == "Hallo"


def test_help_of_a_ref_field_follows_the_language_of_each_request():
    form_class = modelform_factory(Offer, fields=["hold"])
    with translation.override("de"):
        assert "Zum Beispiel: 500ms" in str(form_class())
    assert "For example: 500ms" in str(form_class())


def test_live_page_gets_its_texts(rf):
    template = Template("{% load dref %}{% dref ref %}{% dref_script %}")
    context = {"ref": Flag("laden.offen", default=True), "request": rf.get("/")}
    assert "data-dref-texts" not in template.render(Context(context))
    with translation.override("de"):
        html = unescape(template.render(Context(context)))
    assert ">an</dref-value>" in html
    assert '"no values yet":"noch keine Werte"' in html
