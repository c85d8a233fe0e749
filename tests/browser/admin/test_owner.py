"""A shop owner, who may change settings and flags and nothing else, in a real browser."""

from decimal import Decimal
from types import SimpleNamespace

import pytest
from django.contrib import admin
from django.contrib.auth.models import Group, Permission, User

from dref_django import DRef, Flag
from dref_django.admin.flags import flags
from dref_django.admin.refs import settings
from dref_django.models import Ref
from dref_django.testing import isolate
from tests.browser.admin.form_looks import look
from tests.browser.admin.staff import REFS, SUBMIT, Staff

pytestmark = pytest.mark.trial
TOO_WIDE = """[...document.querySelectorAll('#content-main *')]
    .filter((each) => each.getBoundingClientRect().right > innerWidth - 10)
    .map((each) => each.outerHTML.slice(0, 80))"""


class Tearoom:
    price = DRef("tearoom.price", Decimal("4.50"), label="Pot of tea", help_text="With tax.", history=9)


CHECKOUT = Flag("tearoom.checkout", label="New checkout", help_text="One page in place of three.")
GIFT_WRAP = Flag("tearoom.gift-wrap", label="Gift wrapping")
IS_OPEN = Flag("tearoom.open", default=True, label="The shop is open")


@pytest.fixture
def owner(live_server, client, chrome, monkeypatch):
    # Other tests of this process declare classes and flags as well.
    monkeypatch.setattr(settings, "declared_classes", lambda: {f"{__name__}.Tearoom": Tearoom})
    monkeypatch.setattr(flags, "flags_of", lambda using: [CHECKOUT, GIFT_WRAP, IS_OPEN])
    user = User.objects.create_user("owner", is_staff=True)
    user.user_permissions.set(Permission.objects.filter(codename__in=("change_setting", "change_flag")))
    client.force_login(user)
    with isolate(), chrome.page() as page:
        page.call("Network.setCookie", name="sessionid", value=client.session.session_key, url=live_server.url)
        page.look(width=1200, height=900, scheme="light")
        yield Staff(page, SimpleNamespace(addresses=[f"{live_server.url}/"]))


def shows_rules(owner):
    return owner.page.evaluate("document.querySelector('#dref-percent').checkVisibility()")


@pytest.mark.parametrize("language", ["de", "es", "fr", "ja"])
def test_nothing_is_cut_off_on_a_phone(owner, request, language):
    request.getfixturevalue("settings").LANGUAGE_CODE = language
    Tearoom.price.set(Decimal("4.90"))
    CHECKOUT.roll_out(percent=10, users=[User.objects.get()], staff=True)
    owner.page.look(width=360, height=700, scheme="light")
    for page in ("settings/", "settings/tearoom.price/change/", "flags/", "flags/tearoom.checkout/change/"):
        assert owner.visit(REFS + page) == 200
        assert owner.page.evaluate(TOO_WIDE) == [], page


def test_groups_that_were_ticked_survive_the_next_search(owner):
    Group.objects.bulk_create(Group(name=f"Team {number:03}, EMEA") for number in range(300))
    CHECKOUT.roll_out(groups=["gone"])
    owner.visit(f"{REFS}flags/tearoom.checkout/change/")
    for number in (298, 299):
        owner.page.evaluate("document.querySelector('.dref-groups [type=search]').select()")
        owner.page.call("Input.insertText", text=f"m {number}")
        owner.page.wait_for(f"document.querySelector('[name=add-groups]:not(:checked)')?.value.includes('{number}')")
        owner.page.click("[name=add-groups]:not(:checked)")
        owner.page.wait_for(f"document.querySelector('#dref-sentence').textContent.includes('{number}')")
    owner.press(SUBMIT)
    assert CHECKOUT.rollout.get().groups == {"gone", "Team 298, EMEA", "Team 299, EMEA"}
    assert not owner.complaints


def test_changes_a_price_and_flags_and_takes_each_back(owner, pictures, tmp_path):
    owner.visit("")
    assert owner.texts("#content-main tbody th") == ["Flags", "Settings"]
    owner.follow("Settings")
    owner.fill("#dref-value", "4.90")
    owner.press(SUBMIT)
    assert Tearoom.price.get() == Decimal("4.90")
    owner.follow("Details and history")
    look(owner, "setting", tmp_path)
    owner.press("#content tbody button")
    assert Tearoom.price.get() == Decimal("4.50")

    owner.visit("")
    owner.follow("Flags")
    owner.press("[aria-label='Gift wrapping'] .dref-on")
    assert GIFT_WRAP.get() is True
    owner.press("[aria-label='Gift wrapping'] .dref-off")
    assert GIFT_WRAP.get() is False

    owner.follow("New checkout")
    assert not shows_rules(owner)
    owner.page.click("#dref-some")
    assert shows_rules(owner)
    owner.page.evaluate("document.querySelector('#dref-percent').select()")
    owner.page.call("Input.insertText", text="10")
    owner.page.wait_for_text("#dref-sentence", "With these rules, it is on for 10 %.")
    assert CHECKOUT.rollout.get() is None
    owner.press(SUBMIT)
    assert CHECKOUT.state() == "on for 10 %"
    owner.page.click("summary")
    look(owner, "flag", tmp_path)
    owner.follow("Back")
    assert owner.texts(".dref-switch [aria-current]") == ["Off", "For some", "On"]
    look(owner, "flags", pictures)
    owner.follow("New checkout")
    owner.press("#content tbody button")
    assert CHECKOUT.state() == "off for everybody"
    assert not owner.complaints

    routes = [str(each.pattern) for each in admin.site.get_model_admin(Ref).urls]
    others = [route for route in routes if not route.startswith(("settings/", "flags/"))]
    pages = [REFS + route.replace("<path:object_id>", "tearoom.price") for route in others]
    assert len(pages) > 10
    for page in pages:  # one by one: the server's threads share one connection to the database
        assert owner.statuses([page]) == {page: 403}
