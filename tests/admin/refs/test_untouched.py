"""Saving a form that nobody has touched changes nothing, whatever is stored."""

import math
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Literal
from uuid import UUID

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.admin.utils import quote
from django.forms import modelform_factory
from django.http import HttpResponse
from django.utils import translation
from hypothesis import HealthCheck, given
from hypothesis import settings as trials
from hypothesis import strategies as st

from dref_django import DRef, Flag, schedule
from dref_django.schedules import records
from dref_django.testing import isolate
from tests.admin.conftest import ROOT, change_url
from tests.admin.forms import Form
from tests.fields.shop.models import Offer
from tests.inputs.shop import Carrier, Contact, Location, Priority, Sale, Shipping, Site
from tests.support.effort import repeats

pytestmark = pytest.mark.django_db

TEXTS = st.text(st.characters(codec="utf-8"))
ZONES = st.none() | st.just(UTC) | st.timezones()
VALUES = {
    bool: st.booleans(),
    bool | None: st.none() | st.booleans(),
    int: st.integers(-(2**63), 2**63 - 1),
    float: st.floats(),
    str: TEXTS,
    str | None: st.none() | TEXTS,
    bytes: st.binary(),
    Decimal: st.decimals(),
    date: st.dates(),
    time: st.times(timezones=ZONES),
    datetime: st.datetimes(timezones=ZONES),
    timedelta: st.timedeltas(),
    UUID: st.uuids(),
    Carrier: st.sampled_from(Carrier),
    Priority | None: st.none() | st.sampled_from(Priority),
    Literal["a", 1, None]: st.sampled_from(["a", 1, None]),
    int | str: st.integers(0, 9) | TEXTS,
    list[str]: st.lists(TEXTS),
    set[Carrier]: st.sets(st.sampled_from(Carrier)),
    list[float]: st.lists(st.floats() | st.just(math.nan)),
    dict[int, set[str]]: st.dictionaries(st.integers(0, 9), st.sets(TEXTS)),
    Site: st.builds(
        Site, st.booleans(), st.integers(0, 9), st.builds(Sale, st.decimals(), st.dates()), st.lists(TEXTS)
    ),
    Contact: st.fixed_dictionaries({"mail": TEXTS}, optional={"floor": st.integers(0, 9)}),
    Location | None: st.none() | st.builds(Location, st.floats()),
    Shipping: st.builds(Shipping, st.decimals(allow_nan=False, allow_infinity=False)),
}
FIELDS = {"price": Decimal, "hold": timedelta, "ends": datetime, "carrier": Carrier, "title": str}
FIELDS |= {"remark": str | None, "mails": list[str], "carriers": set[Carrier]}
NAMES = st.lists(TEXTS.filter(bool), max_size=2)
CONDITIONS = st.dictionaries(TEXTS.filter(bool), NAMES, max_size=2)
RULES = st.fixed_dictionaries(
    {"percent": st.none() | st.floats(0, 100)},
    optional={
        **dict.fromkeys(("users", "groups", "exclude_users", "exclude_groups"), NAMES),
        **dict.fromkeys(("where", "exclude_where"), CONDITIONS),
        "staff": st.booleans(),
        "percent_by": TEXTS,
        "variants": st.just({"blue": 1}),
    },
)


def examples(count):
    return trials(max_examples=repeats(count), deadline=None, suppress_health_check=list(HealthCheck))


@pytest.fixture(autouse=True)
def _empty_store():
    with isolate():
        yield


def save_untouched(client, address):
    page = client.get(address)
    assert page.status_code == 200
    if data := Form(page).data:  # what JSON cannot hold has no form
        assert client.post(address, data).status_code == 302
    assert not LogEntry.objects.exists()
    return bool(data)


@pytest.mark.parametrize("language", ["en", "de"])
@pytest.mark.parametrize("type_", VALUES, ids=str)
def test_forms_of_a_value(superuser, type_, language):
    class Anything:
        value = DRef("till.anything", type=type_)

    sheet = f"{ROOT}settings/{quote(f'{Anything.__module__}.{Anything.__qualname__}')}/form/"
    own_pages = [f"{ROOT}settings/till.anything/change/", f"{change_url('till.anything')}?json=1"]
    saved = set()

    @examples(12)
    @given(VALUES[type_], st.sampled_from([sheet, *own_pages, change_url("till.anything")]))
    def check(value, address):
        Anything.value.set(value)
        version = Anything.value.version()
        saved.add(save_untouched(superuser, address))
        assert Anything.value.version() == version

    with translation.override(language):
        check()
    assert True in saved


@pytest.mark.parametrize("default", [False, "", 0, Site()], ids=repr)
def test_default_is_not_stored(superuser, default):
    ref = DRef("till.anything", default)
    assert save_untouched(superuser, change_url(ref.name))
    assert save_untouched(superuser, f"{change_url(ref.name)}?json=1")
    assert ref.version() == 0


@pytest.mark.trial
def test_forms_of_a_flag(superuser):
    class Switches:
        flag = Flag("till.switch")

    flag, sheet = Switches.flag, f"{ROOT}settings/{quote(f'{Switches.__module__}.{Switches.__qualname__}')}/form/"
    addresses = st.sampled_from([f"{ROOT}flags/till.switch/change/", change_url(flag.name), sheet])

    @examples(40)
    @given(st.none() | RULES, st.none() | st.booleans(), addresses)
    def check(rules, for_everybody, address):
        flag.rollout.delete()
        flag.delete()
        if rules is not None:
            flag.roll_out(**rules)
        if for_everybody is not None:
            flag.set(for_everybody)
        versions = flag.version(), flag.rollout.version()
        assert save_untouched(superuser, address)
        assert (flag.version(), flag.rollout.version()) == versions

    check()


@pytest.mark.usefixtures("own_schedules")
@pytest.mark.parametrize("times", [{"every": 90.5}, {"expression": "0 3 * * *", "timezone": "Europe/Berlin"}], ids=str)
def test_times_of_a_schedule(superuser, times):
    schedule(name="billing", **times)(lambda: None)
    address = f"{ROOT}schedules/times/?name=billing"
    previewed = superuser.post(address, Form(superuser.get(address)).data)
    assert superuser.post(address, Form(previewed).data | {"save": ""}).status_code == 302
    assert (records.statuses()[0].times, LogEntry.objects.exists()) == (None, False)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("name", "type_"), FIELDS.items())
def test_model_form(name, type_):
    offer, form_class = Offer.objects.create(), modelform_factory(Offer, fields=[name])
    ref = getattr(offer, name)

    @examples(20)
    @given(st.decimals(allow_nan=False) if type_ is Decimal else VALUES[type_])
    def check(value):
        ref.set(value)
        version = ref.version()
        shown = Form(HttpResponse(f"<form novalidate>{form_class(instance=Offer.objects.get())}</form>"))
        form_class(shown.data, instance=Offer.objects.get()).save()
        assert ref.version() == version

    check()
