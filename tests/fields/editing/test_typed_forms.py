"""Model forms show Django's own input for a ref field of a simple type."""

from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest
from django.forms import modelform_factory
from django.http import HttpResponse
from django.utils import translation

from dref_django.testing import isolate
from tests.admin.forms import Form
from tests.fields.shop.models import Article, Offer
from tests.inputs.shop import Carrier

pytestmark = pytest.mark.django_db(transaction=True)
OfferForm = modelform_factory(Offer, fields="__all__")


@pytest.fixture
def offer():
    with isolate():
        yield Offer.objects.create()


def sent(offer, **entries):
    form = OfferForm(instance=offer)
    ticked = [box.data["value"] for box in form["carriers"] if box.data["selected"]]
    shown = Form(HttpResponse(f"<form novalidate>{form}</form>")).data | {"carriers": ticked}
    return OfferForm(shown | entries, instance=offer)


@pytest.mark.parametrize(("language", "price"), [("en", "49.90"), ("de", "49,90"), ("de", '"49.90"')])
def test_values_are_typed_without_json(offer, language, price):
    with translation.override(language):
        assert "<textarea" not in str(OfferForm(instance=offer)["price"])
        sent(offer, price=price, hold="02:00:00", carrier="ups").save()
    assert (offer.price.get(), offer.hold.get()) == (Decimal("49.90"), timedelta(hours=2))
    assert offer.carrier.get() is Carrier.UPS


def test_unchanged_form_writes_nothing_although_it_shows_less(offer):
    offer.ends.set(datetime(2030, 1, 1, microsecond=5, tzinfo=UTC))
    offer.price.set(Decimal("Infinity"))
    offer, versions = Offer.objects.get(), (offer.ends.version(), offer.price.version())
    form = sent(offer)
    form.save()
    assert (form.changed_data, offer.ends.version(), offer.price.version()) == ([], *versions)


@pytest.mark.parametrize(
    ("name", "entry", "value"),
    [
        ("title", " Sale\r\n", "Sale"),
        ("remark", " null ", "null"),
        ("mails", "a@example.com \r\n\r\n[b]\r\n", ["a@example.com", "[b]"]),
        ("mails", '[" a"]', [" a"]),
        ("carriers", ["dhl", "ups"], {Carrier.DHL, Carrier.UPS}),
        ("deadlines", '{"a": "2030-01-01T00:00:00"}', {"a": datetime(2030, 1, 1, tzinfo=UTC)}),
    ],
)
def test_entry_is_read_as_by_djangos_own_fields(offer, settings, name, entry, value):
    settings.TIME_ZONE = "UTC"
    sent(offer, **{name: entry}).save()
    assert getattr(offer, name).get() == value


def test_empty_input_means_none_or_no_items(offer):
    before = {"remark": "a", "begins": datetime(2030, 1, 1, tzinfo=UTC), "mails": ["a"], "carriers": {Carrier.DHL}}
    for name, value in before.items():
        getattr(offer, name).set(value)
    offer = Offer.objects.get()
    assert " required" not in "".join(str(OfferForm(instance=offer)[name]) for name in before)
    sent(offer, remark=" ", begins="", mails="", carriers=[]).save()
    assert [getattr(offer, name).get() for name in before] == [None, None, [], set()]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("title", text) for text in ("a ", "a\n", "\na", "a\rb", "a\r\nb", " ")),
        *(("remark", text) for text in ("", " ", "a\n")),
        *(("mails", items) for items in ([""], ["a "], ["a\nb"], ['["a"]'], ["a", "a"])),
        ("carriers", {Carrier.UPS}),
        ("deadlines", {"a": datetime(2030, 1, 1)}),  # noqa: DTZ001
    ],
)
def test_untouched_input_keeps_what_an_edit_would_tidy(offer, name, value):
    ref = getattr(offer, name)
    ref.set(value)
    version = ref.version()
    form = sent(Offer.objects.get())
    form.save()
    assert (form.changed_data, ref.version()) == ([], version)


def test_trailing_space_can_be_removed(offer):
    offer.title.set("Sale ")
    sent(Offer.objects.get(), title="Sale").save()
    assert offer.title.get() == "Sale"


def test_mistake_is_named_with_an_example(offer):
    assert sent(offer, price="much").errors == {"price": ["Enter a number. For example: 49.90"]}


@pytest.mark.parametrize(
    ("localized", "text", "value"), [((), "1.000", None), ("__all__", "1,000", None), ("__all__", "1.000", 1000)]
)
def test_a_thousand_is_never_read_as_one(offer, settings, localized, text, value):
    settings.USE_THOUSAND_SEPARATOR = True
    with translation.override("de"):
        form = modelform_factory(Article, fields=["views"], localized_fields=localized)({"views": text})
        assert form.errors == (
            {} if value else {"views": [f"{text} ist mehrdeutig. Bitte das Tausendertrennzeichen weglassen."]}
        )
    assert form.cleaned_data.get("views") == value


def test_change_meanwhile_is_noticed(offer):
    form = sent(offer, price="5")
    offer.price.set(Decimal(7))
    assert "changed this value from 50.00 to 7." in form.errors["price"][0]


@pytest.mark.parametrize(
    ("name", "entry", "stored", "quoted"),
    [
        ("carrier", "dhl", Carrier.UPS, "ups"),
        ("remark", "typed", None, "\N{EN DASH}"),
        ("remark", "typed", "theirs", "theirs"),
        ("mails", "typed", ["a", "b"], "a\nb"),
        ("deadlines", "{}", {"a": datetime(2030, 1, 1, tzinfo=UTC)}, '{"a": "2030-01-01T00:00:00+00:00"}'),
    ],
)
def test_conflict_quotes_the_other_value(offer, name, entry, stored, quoted):
    offer.remark.set("shown")
    form = sent(offer, **{name: entry, "initial-carrier": "", "initial-deadlines": ""})
    getattr(offer, name).set(stored)
    assert f" to {quoted}. Save again" in form.errors[name][0]


def test_misspelt_key_is_refused_with_the_nearest_one():
    form = modelform_factory(Article, fields=["mood"])({"mood": '{"hapy": 1}'})
    assert "Did you mean 'happy'?" in form.errors["mood"][0]


def test_disabled_amount_is_valid_although_its_text_would_be_ambiguous(offer):
    offer.price.set(Decimal("1.125"))
    with translation.override("de"):
        form = sent(offer)
        form.fields["price"].disabled = True
        form.save()
        assert (form.changed_data, form.cleaned_data["price"]) == ([], Decimal("1.125"))
