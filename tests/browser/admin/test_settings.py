"""A shop owner edits settings in a real browser, in English and with German formats."""

from datetime import date, timedelta
from decimal import Decimal
from types import SimpleNamespace

import pytest
from django.core.validators import MaxLengthValidator, MinValueValidator
from django.db import models

from dref_django import DRef
from dref_django.testing import isolate
from tests.browser.admin.form_looks import look
from tests.browser.admin.staff import REFS, SUBMIT, Staff


class Carrier(models.TextChoices):
    DHL = "dhl", "DHL"
    UPS = "ups", "UPS"
    PICKUP = "pickup", "Pick-up"


def is_in_service(carrier):
    if carrier is Carrier.PICKUP:
        raise ValueError("The counter is closed.")


class Shop:
    price = DRef("browser.price", Decimal("50.00"), label="Gift box", validators=[MinValueValidator(1)], history=9)
    sale_ends = DRef("browser.sale-ends", date(2030, 1, 31), help_text="The last day of the sale.")
    cart_is_kept = DRef("browser.cart", timedelta(hours=1))
    carrier = DRef("browser.carrier", Carrier.DHL, validators=[is_in_service])
    banner = DRef("browser.banner", "", validators=[MaxLengthValidator(40)])


INPUTS = ["#dref-value", *(f"#dref-value-{place}" for place in range(1, 5))]


def enter(staff, texts):
    for selector, text in zip(INPUTS, texts, strict=True):
        staff.fill(selector, text)
    staff.press(SUBMIT)


@pytest.mark.parametrize(("language", "price", "day"), [("en", "49.90", "2030-12-24"), ("de", "49,90", "24.12.2030")])
def test_owner_errs_corrects_and_takes_back(
    live_server, admin_client, chrome, settings, pictures, tmp_path, language, price, day
):
    settings.LANGUAGE_CODE = language
    with isolate(), chrome.page() as page:
        page.call("Network.setCookie", name="sessionid", value=admin_client.session.session_key, url=live_server.url)
        staff = Staff(page, SimpleNamespace(addresses=[f"{live_server.url}/"]))
        staff.visit(f"{REFS}settings/")
        staff.follow("Shop")
        enter(staff, ["much", "31.31.2030", "2:30", "pickup", "x" * 41])
        assert len(staff.texts(".dref-wrong")) == len(INPUTS)
        look(staff, "mistakes", tmp_path)

        enter(staff, [price, day, "02:30:00", "ups", "Tea for two until Sunday"])
        assert [ref.get() for ref in (Shop.price, Shop.sale_ends, Shop.cart_is_kept, Shop.carrier, Shop.banner)] == [
            Decimal("49.90"),
            date(2030, 12, 24),
            timedelta(minutes=150),
            Carrier.UPS,
            "Tea for two until Sunday",
        ]
        staff.visit(staff.here)
        assert [staff.value(selector) for selector in INPUTS[:2]] == [price, day]
        assert staff.has(".date-icon")
        look(staff, "settings", pictures if language == "en" else tmp_path)

        staff.press(".dref-aside a")
        assert staff.texts("#content tbody td")[3] == price
        look(staff, "history", tmp_path)
        staff.press("#content tbody button")
        assert Shop.price.get() == Decimal("50.00")
        assert not staff.complaints
