"""A setting that cannot work is found by `check`, and leaves the rest of its form usable."""

from weakref import WeakValueDictionary

import pytest
from django.contrib.admin.utils import quote
from django.contrib.auth.models import User
from django.core import checks
from django.core.files.base import ContentFile
from django.core.validators import MinLengthValidator, validate_email
from django.utils.translation import gettext_lazy

from dref_django import DRef
from dref_django.refs import declared
from dref_django.testing import isolate
from tests.admin.conftest import ROOT, change_url
from tests.admin.forms import Form
from tests.inputs.shop import Sale


@pytest.fixture(autouse=True)
def only_these_refs(monkeypatch):
    """The checks of other tests must not find them."""
    for registry in ("_first", "_others", "_marks", "_classes", "_attributes"):
        monkeypatch.setattr(declared, registry, WeakValueDictionary())
    with isolate():
        yield


def form_of(owner):
    return f"{ROOT}settings/{quote(f'{owner.__module__}.{owner.__qualname__}')}/form/"


def warnings():
    return [each for each in checks.run_checks(tags=["dref"]) if each.id == "dref.W185"]


@pytest.mark.parametrize(
    "options",
    [{"default": User()}, {"type": User}, {"default": ContentFile(b"")}, {"default": [gettext_lazy("Yes")]}],
    ids=["row", "model", "file", "lazy-item"],
)
def test_check_names_the_ref_and_gives_advice(options):
    ref = DRef("desk.wrong", **options)
    (warning,) = warnings()
    assert ref.name in warning.msg
    assert "store its primary key" in warning.hint


def test_check_accepts_what_works_and_calls_no_default():
    refs = [DRef("a", gettext_lazy("Yes")), DRef("b", None, type=int), DRef("c"), DRef("d", lambda: 1 / 0)]
    assert (warnings(), len(refs)) == ([], 4)


def test_other_settings_of_the_form_can_be_changed(client_of, caplog):
    class Desk:
        boss = DRef("desk.boss", User())
        words = DRef("desk.words", [gettext_lazy("Yes")])
        rate = DRef("desk.rate", lambda: 1 / 0)
        sale = DRef("desk.sale", None, type=Sale)
        seats = DRef("desk.seats", 5)

    owner = client_of("owner")
    page = owner.get(form_of(Desk))
    assert "code: Boss, Words, Rate<" in page.content.decode()
    assert "desk.boss" in caplog.text
    owner.post(form_of(Desk), Form(page).edited({"Seats": "6"}))
    assert Desk.seats.get() == 6
    assert owner.get(f"{ROOT}settings/desk.boss/change/").status_code == 503


def test_operator_sees_the_cause(superuser):
    ref = DRef("desk.boss", User())
    assert "desk.boss" in superuser.get(ROOT).content.decode()
    assert "cannot have the type" in superuser.get(change_url(ref.name)).content.decode()


def test_only_a_value_whose_default_is_empty_escapes_its_validators_when_emptied(client_of):
    class Desk:
        copy = DRef("desk.copy", "", validators=[validate_email])
        team = DRef("desk.team", ["ann"], type=list[str], validators=[MinLengthValidator(1, "Name one.")])

    Desk.copy.set("ann@example.com")
    owner = client_of("owner")
    form = Form(owner.get(form_of(Desk)))
    assert "valid email" in owner.post(form_of(Desk), form.edited({"Copy": "ann"})).content.decode()
    assert "Name one." in owner.post(form_of(Desk), form.edited({"Team": ""})).content.decode()
    owner.post(form_of(Desk), form.edited({"Copy": ""}))
    assert (Desk.copy.get(), Desk.team.get()) == ("", ["ann"])
