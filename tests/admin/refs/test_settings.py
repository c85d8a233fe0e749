"""Forms that are made from types: for one ref, and for the refs of a class."""

import json
import re
from contextlib import nullcontext
from datetime import date, datetime, timedelta
from decimal import Decimal
from html import unescape

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Permission, User
from django.core.validators import MaxValueValidator, MinValueValidator, validate_email
from django.utils import translation

from dref_django import Counter, DRef, Flag, InvalidValue
from dref_django.admin.refs.editor import Editor
from dref_django.refs import catalog
from dref_django.testing import isolate
from tests.admin.conftest import ROOT, change_url
from tests.admin.forms import Form
from tests.inputs.shop import Carrier, Contact, Sale, Shipping, Site
from tests.refs.transactions.others import elsewhere

pytestmark = pytest.mark.django_db
SHOP = f"{ROOT}settings/tests.admin.refs.test_5Fsettings.ShopSettings/form/"


class ShopSettings:
    price = DRef("till.price", Decimal("50.00"), label="Price <net>", validators=[MinValueValidator(1)], history=5)
    closes = DRef("till.closes", date(2030, 1, 1), help_text="The last day")
    hold = DRef("till.hold", timedelta(hours=1))
    carrier = DRef("till.carrier", Carrier.DHL)
    banner = DRef("till.banner", "")
    site = DRef("till.site", Site(), history=5)
    sold = Counter("till.sold", label="Sold", validators=[MaxValueValidator(100)])
    paused = Flag("till.paused", label="Paused")


@pytest.fixture(autouse=True)
def _empty_store(request):
    with nullcontext() if "any_backend" in request.fixturenames else isolate():
        yield


def text_of(page):
    return unescape(page.content.decode())


def save(client, entries, address=SHOP, form=None):
    return client.post(address, (form or Form(client.get(address))).edited(entries), follow=True)


@pytest.mark.usefixtures("any_backend")
class TestOnEveryBackEnd:
    def test_saves_what_was_edited_and_nothing_else(self, client_of):
        ShopSettings.banner.set("old", ttl=3600)
        entries = {"Price <net>": "49.90", "Carrier": "ups", "Banner": "a\r\nb", "Open": False, "Sale / Price": "9"}
        page = save(client_of("changer"), entries)
        assert "The value of Price <net> was changed." in text_of(page)
        assert (ShopSettings.price.get(), ShopSettings.carrier.get()) == (Decimal("49.90"), Carrier.UPS)
        assert (ShopSettings.banner.get(), ShopSettings.site.get()) == ("a\nb", Site(False, sale=Sale(Decimal(9))))
        assert catalog.find("till.banner").left is not None
        assert ShopSettings.closes.version() == ShopSettings.paused.version() == ShopSettings.sold.version() == 0
        assert ShopSettings.price.history()[0].actor == "changer"
        assert LogEntry.objects.get(object_id="till.site").change_message.endswith("first time: Open, Sale / Price")

    def test_reset_brings_the_default_back(self, superuser):
        ShopSettings.price.set(Decimal(7))
        superuser.post(SHOP, Form(superuser.get(SHOP)).edited({"Paused": True}) | {"reset:till.price": "on"})
        assert (ShopSettings.price.peek(), ShopSettings.paused.peek()) == (Decimal("50.00"), True)
        assert LogEntry.objects.get(object_id="till.price").change_message == "Reset to its default"

    def test_change_during_the_save_is_not_overwritten(self, superuser, monkeypatch):
        write, seen = Editor.write, []

        def overtaken(editor):
            write(editor)
            if editor.ref is ShopSettings.price:
                seen.append(elsewhere(ShopSettings.price.get))
                elsewhere(ShopSettings.price.set, Decimal(3))

        monkeypatch.setattr(Editor, "write", overtaken)
        page = save(superuser, {"Price <net>": "2", "Banner": "new"})
        assert (page.status_code, seen) == (409, [Decimal("50.00")])
        assert (ShopSettings.price.get(), ShopSettings.banner.get()) == (3, "")
        assert not LogEntry.objects.exists()


def test_page_shows_labels_help_and_defaults_as_text(superuser):
    assert SHOP in superuser.get(f"{ROOT}settings/", {"q": "PRICE"}).content.decode()
    page = superuser.get(SHOP)
    assert b"<net>" not in page.content
    for text in ("Shop settings", "The last day", "Per customer", "Default: 50.00", "Default: DHL Express"):
        assert text in text_of(page)


def test_flag_with_a_rollout_does_not_pass_for_off(superuser):
    ShopSettings.paused.roll_out(percent=50)
    assert "This flag is on for 50 %." in text_of(superuser.get(SHOP))


def test_one_mistake_saves_nothing_and_keeps_the_entries(superuser):
    entries = {"Price <net>": "0", "Closes": "soon", "Hold": "2:30", "Banner": "kept", "Items in a cart": "-1"}
    page = save(superuser, entries | {"Sold": "101", "Carrier": "post"})
    for text in (
        "greater than or equal to 1",
        "valid date. For example",
        "two ways",
        "negative",
        "less than",
        "dhl, ups",
    ):
        assert text in text_of(page)
    assert {label: Form(page)[label] for label in entries} == entries
    assert ShopSettings.banner.version() == 0


def test_german_formats(superuser):
    with translation.override("de"):
        assert Form(superuser.get(SHOP))["Price <net>"] == "50,00"
        save(superuser, {"Price <net>": "49,90", "Closes": "24.12.2030"})
    assert (ShopSettings.price.get(), ShopSettings.closes.get()) == (Decimal("49.90"), date(2030, 12, 24))


def test_colleagues_change_of_another_field_is_kept_and_told(superuser):
    form = Form(superuser.get(SHOP))
    ShopSettings.site.set(Site(open=False))
    page = save(superuser, {"Items in a cart": "5"}, form=form)
    assert "Somebody else has changed Site in the meantime" in text_of(page)
    assert ShopSettings.site.get() == Site(open=False, max_items=5)


def test_colleagues_change_of_the_same_field_is_shown_first(superuser):
    form = Form(superuser.get(SHOP))
    ShopSettings.site.set(Site(open=False, max_items=7))
    page = save(superuser, {"Items in a cart": "5"}, form=form)
    assert (page.status_code, ShopSettings.site.get().max_items) == (409, 7)
    assert "Somebody else has set this to: 7" in text_of(page)
    save(superuser, {}, form=Form(page))
    assert ShopSettings.site.get() == Site(open=False, max_items=5)


def test_reset_does_not_drop_what_was_not_seen(superuser):
    ShopSettings.price.set(Decimal(7))
    form = Form(superuser.get(SHOP))
    ShopSettings.price.set(Decimal(8))
    assert superuser.post(SHOP, form.data | {"reset:till.price": "on"}).status_code == 409
    assert ShopSettings.price.get() == 8


def test_record_without_a_default_is_filled_in(superuser):
    contact, address = DRef("till.contact", type=Contact), change_url("till.contact")
    save(superuser, {"Mail": "a@example.com", "Floor": "2"}, address)
    save(superuser, {"Floor": ""}, address)
    assert contact.get() == {"mail": "a@example.com"}
    shipping, address = DRef("till.shipping", type=Shipping), change_url("till.shipping")
    assert "required" in text_of(save(superuser, {"Takes": "01:00:00"}, address))
    save(superuser, {"Free from": "20"}, address)
    assert shipping.get() == Shipping(Decimal(20))


def test_stored_value_that_does_not_fit_can_be_replaced(superuser):
    DRef("till.price", "").set("much")
    assert "The saved value is not valid." in text_of(superuser.get(SHOP))
    save(superuser, {"Price <net>": "5"})
    assert ShopSettings.price.get() == 5


@pytest.mark.parametrize("type_", [str, str | None])
def test_short_text_is_one_line_and_is_stripped(superuser, type_):
    subject, address = DRef("till.subject", "Your ticket", type=type_), change_url("till.subject")
    assert 'rows="1"' in text_of(superuser.get(address))
    save(superuser, {"Value": " We got it\r\n"}, address)
    assert subject.get() == "We got it"
    subject.set("two\nlines ")
    assert 'rows="2"' in text_of(superuser.get(address))
    save(superuser, {}, address)
    assert subject.get() == "two\nlines "
    save(superuser, {"Value": " "}, address)
    assert subject.get() == ("" if type_ is str else None)


@pytest.mark.parametrize(("type_", "empty"), [(list[str], []), (list[str] | None, None)])
def test_list_of_texts_has_one_item_per_line(superuser, type_, empty):
    mails, address = DRef("till.mails", ["a", "b, c"], type=type_), change_url("till.mails")
    assert Form(superuser.get(address))["Value"] == "a\r\nb, c"
    save(superuser, {"Value": "a\r\n\r\n d \r\n"}, address)
    assert mails.get() == ["a", "d"]
    assert "not JSON" in text_of(save(superuser, {"Value": '["a", "b"'}, address))
    save(superuser, {"Value": ""}, address)
    assert mails.get() == empty


@pytest.mark.parametrize(("type_", "empty"), [(set[Carrier], set()), (frozenset[Carrier] | None, None)])
def test_set_of_choices_has_checkboxes(superuser, type_, empty):
    carriers, address = DRef("till.carriers", empty, type=type_), change_url("till.carriers")
    form = Form(superuser.get(address))
    superuser.post(address, form.data | {"/till.carriers": ["dhl", "ups"]})
    assert carriers.get() == {Carrier.DHL, Carrier.UPS}
    page, version = superuser.get(address), carriers.version()
    assert re.findall(r'type="checkbox" name="/till.carriers" value="(\w+)".* checked', text_of(page)) == ["dhl", "ups"]
    superuser.post(address, Form(page).data | {"/till.carriers": ["dhl", "ups"]})
    assert carriers.version() == version
    superuser.post(address, Form(page).data | {"/till.carriers": []})
    assert carriers.get() == empty


def test_default_of_texts_has_one_item_per_line_without_a_type(superuser):
    notify, address = DRef("till.notify", ["ops@example.com"], history=5), change_url("till.notify")
    assert "One item per line." in text_of(superuser.get(address))
    page = save(superuser, {"Value": "a@example.com\r\nb@example.com"}, address)
    assert notify.get() == ["a@example.com", "b@example.com"]
    assert page.context["changes"][0]["fields"] == [("", "ops@example.com", "a@example.com\nb@example.com")]
    notify.set([5])
    assert Form(superuser.get(address)).data["value"].split() == ["[", "5", "]"]


@pytest.mark.parametrize(("default", "fitting"), [([1], [2]), ([], [2]), ({"a": 1}, {"b": 2})], ids=repr)
def test_form_keeps_a_list_a_list_and_a_dict_a_dict(superuser, default, fitting):
    class Desk:
        rates = DRef("till.rates", default)

    address = f"{ROOT}settings/till.rates/change/"
    for text in ('"a@example.com"', "5", "null", "[]" if isinstance(default, dict) else "{}"):
        assert "must be a" in text_of(save(superuser, {"Value": text}, address))
        assert "must be a" in text_of(superuser.post(address, {"version": 0, "value": text}))
    assert Desk.rates.version() == 0
    save(superuser, {"Value": json.dumps(fitting)}, address)
    assert Desk.rates.get() == fitting
    Desk.rates.set(5)
    assert Desk.rates.get() == 5


def test_validator_of_a_list_can_check_each_item(superuser):
    copies = DRef("till.cc", [], type=list[str], validators=[lambda items: [validate_email(item) for item in items]])
    assert "valid email" in text_of(save(superuser, {"Value": "a@example.com\r\nb"}, change_url("till.cc")))
    save(superuser, {"Value": "a@example.com\r\nb@example.com"}, change_url("till.cc"))
    assert copies.get() == ["a@example.com", "b@example.com"]


def test_duration_names_its_units_before_any_mistake(superuser):
    assert "1h 30m or 2d" in text_of(superuser.get(SHOP))
    for text, seconds in {"4h": 14400, "30m": 1800, "2d": 172800, "4": 4}.items():
        save(superuser, {"Hold": text})
        assert ShopSettings.hold.get() == timedelta(seconds=seconds)


def test_equal_value_in_other_words_is_no_change(superuser):
    entries = {"Hold": "1 hour", "Price <net>": "050.00", "Sold": "00", "Tags": "\r\n"}
    assert "Nothing was changed." in text_of(save(superuser, entries))
    superuser.post(change_url("till.hold"), {"version": 0, "value": '"60m"'})
    assert ShopSettings.hold.version() == ShopSettings.price.version() == ShopSettings.site.version() == 0
    assert not LogEntry.objects.exists()


def test_json_that_only_python_finds_equal_is_a_change(superuser):
    class Desk:
        marks = DRef("till.marks", [1])

    address = f"{ROOT}settings/till.marks/change/"
    assert "Nothing was changed." in text_of(save(superuser, {"Value": "[1]"}, address))
    save(superuser, {"Value": "[true]"}, address)
    assert Desk.marks.get()[0] is True


def test_history_of_an_equal_value_reads_like_the_other_rows(superuser):
    wait = DRef("till.wait", timedelta(hours=4), history=5)
    wait.set(timedelta(hours=4))
    (change,) = superuser.get(change_url("till.wait")).context["changes"]
    assert change["fields"] == [("", "4h", "4h")]


def test_reset_says_so_and_does_not_deny_the_history(superuser):
    ShopSettings.price.set(Decimal(7))
    page = superuser.post(SHOP, Form(superuser.get(SHOP)).data | {"reset:till.price": "on"}, follow=True)
    assert [str(message) for message in page.context["messages"]] == ["“Price <net>” was reset to its default."]
    for address in (f"{ROOT}settings/till.price/change/", f"{change_url('till.price')}?json=1"):
        text = text_of(superuser.get(address))
        assert "The default applies." in text
        assert "never set" not in text


def test_flag_that_was_reset_does_not_deny_its_history(superuser):
    flag = Flag("till.open", history=5)
    flag.set(True)
    flag.delete()
    assert "never set" not in text_of(superuser.get(change_url("till.open")))


def test_naive_time_stays_naive(superuser):
    opens = DRef("till.opens", datetime(2030, 1, 1))  # noqa: DTZ001
    save(superuser, {"Value": "2030-01-02 10:00"}, change_url("till.opens"))
    assert opens.get().isoformat() == "2030-01-02T10:00:00"


def test_json_on_request_goes_through_the_same_reader(superuser):
    assert 'name="value"' in text_of(superuser.get(change_url("till.site"), {"json": 1}))
    page = superuser.post(change_url("till.site"), {"version": 0, "value": '{"Open": false}'})
    assert "Did you mean 'open'?" in text_of(page)
    with pytest.raises(InvalidValue, match="greater than or equal to 1"):
        catalog.encoded("till.price", "0.50")


def test_history_names_the_field_and_takes_the_first_change_back(superuser):
    address = change_url("till.site")
    page = save(superuser, {"Tags": "Müller", "Open": False}, address)
    (change,) = page.context["changes"]
    assert change["fields"] == [("Open", "Yes", "No"), ("Tags", "", "Müller")]
    assert change["resets"]
    superuser.post(page.context["removal"], {"version": page.context["version"]})
    assert ShopSettings.site.get() == Site()


def test_delete_needs_its_own_right_and_the_version_that_was_seen(client_of):
    client, address = client_of("changer"), f"{ROOT}stray/delete/"
    DRef("stray", 0).set(1)
    version = catalog.find("stray").version
    assert client.post(address, {"version": version}).status_code == 403
    User.objects.get().user_permissions.add(Permission.objects.get(codename="delete_ref"))
    assert "Delete stray?" in text_of(client.get(address))
    assert "Somebody else" in text_of(client.post(address, {"version": version - 1}, follow=True))
    assert catalog.find("stray") is not None
    client.post(address, {"version": version})
    assert (catalog.find("stray"), LogEntry.objects.get().change_message) == (None, "Deleted")


def test_viewer_sees_values_and_changes_nothing(client_of):
    ShopSettings.banner.set("Sale!")
    viewer = client_of("viewer")
    page = text_of(viewer.get(SHOP))
    assert "Sale!" in page
    assert "<textarea" not in page
    assert viewer.post(SHOP).status_code == viewer.post(f"{ROOT}till.banner/delete/").status_code == 403
    assert client_of("breaker").get(SHOP).status_code == 403


def test_search_finds_parts_of_names_and_labels(superuser):
    for address in (ROOT, f"{ROOT}settings/"):
        for text, found in (("L.BANNER", "banner"), ("<net>", "price")):
            assert found in text_of(superuser.get(address, {"q": text})).partition("<tbody")[2].lower()
    assert "Nothing matches “no such”." in text_of(superuser.get(f"{ROOT}settings/", {"q": "no such"}))
