"""Settings and Flags as entries of the admin's index, with permissions of their own."""

import re
from decimal import Decimal
from html import unescape

import pytest
from django.contrib.admin import AdminSite
from django.contrib.admin.models import LogEntry
from django.urls import path

import dref_django.admin
from dref_django import DRef, Election, Flag, Log, Presence, Series
from dref_django.admin.refs import settings as settings_pages
from dref_django.models import Ref
from dref_django.testing import isolate
from tests.admin.conftest import ROOT, change_url
from tests.admin.forms import Form
from tests.fields.shop.models import Article

pytestmark = pytest.mark.django_db
SETTINGS, FLAGS = f"{ROOT}settings/", f"{ROOT}flags/"
LOCKS = f"{ROOT}locks/"
FORM = f"{SETTINGS}tests.admin.refs.test_5Fentries.Kiosk/form/"
PRICE, OPEN = f"{SETTINGS}kiosk.price/change/", f"{FLAGS}kiosk.open/change/"

without_refs = AdminSite(name="without_refs")
dref_django.admin.register(without_refs)
without_refs.unregister(Ref)
urlpatterns = [path("admin/", without_refs.urls)]


class Kiosk:
    price = DRef("kiosk.price", Decimal(5), help_text="With tax.", history=5)
    is_open = Flag("kiosk.open")


@pytest.fixture(autouse=True)
def _empty_store():
    with isolate():
        yield


def words_of(page):
    return unescape(re.sub(r"<[^>]*>", " ", page.content.decode()))


@pytest.mark.parametrize(
    ("kind", "links"),
    [
        ("owner", {SETTINGS, FLAGS}),
        ("onlooker", {SETTINGS, FLAGS}),
        ("pricer", {SETTINGS}),
        ("switcher", {FLAGS}),
        ("breaker", {ROOT, LOCKS}),
        ("viewer", {ROOT, SETTINGS, FLAGS, LOCKS}),
    ],
)
def test_index_has_the_entries_that_the_user_may_see(client_of, kind, links):
    client = client_of(kind)
    assert set(re.findall(f'href="({ROOT}[^"]*)"', client.get("/admin/").text)) == links
    for entry, pages in {SETTINGS: (FORM, PRICE), FLAGS: (OPEN,), LOCKS: ()}.items():
        for address in (entry, *pages):
            assert client.get(address, follow=True).status_code == (200 if entry in links else 403)


def test_owner_sees_labels_help_and_history_but_nothing_of_the_store(client_of):
    owner, unlabelled = client_of("owner"), Flag("kiosk.new-till")
    owner.post(FORM, Form(owner.get(FORM)).edited({"Price": "6", "Is open": True}))
    assert (Kiosk.price.get(), Kiosk.is_open.get(), unlabelled.get()) == (6, True, False)
    for address in ("/admin/", SETTINGS, FORM, PRICE, f"{SETTINGS}kiosk.price/reset/", FLAGS, OPEN):
        page = owner.get(address, follow=True)
        assert page.status_code == 200
        assert not re.search(r"kiosk\.|test_entries|bytes|Decimal|Locks|Health", words_of(page)), address
    assert re.search(r"With tax\..*Recent changes.*owner", words_of(owner.get(PRICE)), re.DOTALL)
    assert "Kiosk new till" in words_of(owner.get(FLAGS))
    assert {entry.get_admin_url() for entry in LogEntry.objects.all()} == {PRICE, OPEN}


def test_owner_reaches_no_other_ref(client_of):
    owner, secret, featured = client_of("owner"), DRef("secret", False), Article.objects.create().featured
    DRef("stray", False).set(True)
    for name in (secret.name, featured.name, "stray", "kiosk.price", "kiosk.open"):
        addresses = [change_url(name), f"{ROOT}{name}/delete/"]
        addresses += [] if name == "kiosk.price" else [f"{SETTINGS}{name}/change/", f"{SETTINGS}{name}/reset/"]
        if name != "kiosk.open":
            as_flag = f"{FLAGS}{name}/change/"
            assert owner.get(as_flag).url == owner.post(as_flag, {"seen": "0-0", "state": "on"}).url == FLAGS
        for address in addresses:
            assert owner.get(address).status_code in (403, 404), address
            assert owner.post(address, {"version": 0, "value": "true"}).status_code in (403, 404), address
    assert not LogEntry.objects.exists()


def test_onlooker_changes_nothing(client_of):
    onlooker = client_of("onlooker")
    for address in (FORM, PRICE, OPEN):
        assert not [name for name in Form(onlooker.get(address)).data if name.startswith(("shown", "state"))]
        assert onlooker.post(address).status_code == 403
    assert onlooker.post(f"{SETTINGS}kiosk.price/reset/").status_code == 403


def test_flag_on_a_settings_form_needs_the_right_to_change_flags(client_of):
    pricer, with_the_flag = client_of("pricer"), Form(client_of("owner").get(FORM))
    assert "This flag is off for everybody." in words_of(pricer.get(FORM))
    assert pricer.post(FORM, with_the_flag.edited({"Is open": True})).status_code == 403
    pricer.post(FORM, Form(pricer.get(FORM)).edited({"Price": "6"}))
    assert (Kiosk.price.get(), Kiosk.is_open.get()) == (6, False)


def test_only_class_opens_at_once(superuser, monkeypatch):
    monkeypatch.setattr(settings_pages, "declared_classes", lambda: {"tests.admin.refs.test_entries.Kiosk": Kiosk})
    assert superuser.get(SETTINGS).url == FORM


def test_tabs_are_those_of_what_is_in_use(superuser, monkeypatch):
    def tabs(address=ROOT):
        return [title for title, _, _ in superuser.get(address).context["tabs"]]

    for declared in ("limits", "schedules", "declared_series", "declared_logs"):  # by other tests
        monkeypatch.setattr(f"dref_django.admin.tabs.{declared}", lambda using: [])
    assert tabs() == ["Refs", "Locks", "Health"]
    assert tabs(f"{ROOT}limits/") == ["Refs", "Locks", "Limits", "Health"]
    assert tabs(FLAGS) == []
    Log("orders").append(1)
    (sales := Series("sales")).add(1)
    sales.flush()
    (hall := Presence("hall")).join("ann")
    with Election("boss").lead():
        assert tabs() == ["Refs", "Locks", "Elections", "Presence", "Series", "Logs", "Health"]
    hall.leave("ann")


def test_unregistering_refs_hides_every_entry(superuser, settings):
    settings.ROOT_URLCONF = __name__
    assert superuser.get("/admin/").context["app_list"] == []
