"""The settings form and a ref's page keep what was typed in an outage, and let the user keep the other value."""

from contextlib import contextmanager
from dataclasses import dataclass
from typing import Literal

import pytest

from dref_django import Counter, DRef, Unavailable, backends
from tests.admin.conftest import ROOT, change_url
from tests.admin.forms import Form

URL = f"{ROOT}settings/{__name__}.Unsaved/form/"


@dataclass(frozen=True)
class Hours:
    opens: int = 8
    closes: int = 18


@pytest.fixture
def kiosk():
    class Unsaved:
        __qualname__ = "Unsaved"
        price = DRef("unsaved.price", 1)
        banner = DRef("unsaved.banner", "")
        is_open = DRef("unsaved.open", True)
        days = DRef("unsaved.days", {"mon"}, type=set[Literal["mon", "tue"]])
        hours = DRef("unsaved.hours", Hours())
        sold = Counter("unsaved.sold")

    return Unsaved


@contextmanager
def outage():
    def fail(commands, **options):
        raise Unavailable("down")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backends.get_backend(), "execute", fail)
        yield


def post_in_outage(client, url, data):
    """Returns the data of the form that comes back."""
    with outage():
        for _ in range(2):
            page = client.post(url, data)
            assert page.status_code == 503
            assert "Nothing was changed. Try again" in page.text
            assert "The default applies" not in page.text
            data = Form(page).data
    return data


def test_settings_keep_their_entries_and_only_those_are_saved(superuser, kiosk):
    kiosk.hours.set(Hours(9, 17))
    kiosk.sold.set(5)
    data = Form(superuser.get(URL)).edited({"Banner": "<b>\nsale", "Is open": False, "Closes": "20"})
    data = post_in_outage(superuser, URL, data | {"/unsaved.days": ["mon", "tue"], "reset:unsaved.sold": "on"})
    kiosk.price.set(22)
    assert superuser.post(URL, data).status_code == 302
    found = [ref.get() for ref in (kiosk.price, kiosk.banner, kiosk.is_open, kiosk.days, kiosk.hours, kiosk.sold)]
    assert found == [22, "<b>\nsale", False, {"mon", "tue"}, Hours(9, 20), 0]


@pytest.mark.parametrize(("query", "label"), [("", "Value"), ("?json=1", "The value as JSON")])
@pytest.mark.parametrize(("theirs", "status", "expected"), [(None, 302, 11), (22, 409, 22)])
def test_page_of_a_ref_keeps_its_entry(superuser, kiosk, query, label, theirs, status, expected):
    kiosk.price.set(2)
    url = change_url(kiosk.price.name) + query
    data = post_in_outage(superuser, url, Form(superuser.get(url)).edited({label: "11"}))
    if theirs:
        kiosk.price.set(theirs)
    assert (superuser.post(url, data).status_code, kiosk.price.get()) == (status, expected)


def test_other_value_can_be_kept(superuser, kiosk):
    data = Form(superuser.get(URL)).edited({"Sold": "100", "Price": "11"})
    kiosk.sold.increment()
    page = superuser.post(URL, data)
    assert page.text.count('name="keep/') == 1
    data = post_in_outage(superuser, URL, Form(page).data | {"keep/unsaved.sold": "on"})
    kiosk.sold.increment()
    superuser.post(URL, data)
    assert (kiosk.sold.get(), kiosk.price.get()) == (2, 11)


def test_entry_that_is_stored_already_blames_nobody(superuser, kiosk):
    data = Form(superuser.get(URL)).edited({"Price": "11"})
    kiosk.price.set(11)
    page = superuser.post(URL, data, follow=True)
    assert (page.status_code, "Somebody else" in page.text) == (200, False)
