"""The list of flags, and switching one for some visitors."""

import re
from html import unescape
from typing import Any

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.test import Client
from django.utils import translation

from dref_django import Flag
from dref_django.refs.history import acting
from tests.admin.conftest import ROOT, ClientOf, change_url
from tests.admin.forms import Form

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("any_backend")]
FLAGS = f"{ROOT}flags/"
FORM = {"percent": "25", "add-groups": ["beta", "press"], "users": "7", "staff": "on"}


def form(page: Any, **fields: str) -> dict[str, str]:
    """What a browser posts from the page's form of the rollout."""
    found = re.search(r'name="seen" value="([^"]+)"', page.content.decode())
    assert found is not None
    return {"seen": found[1], "state": "some", **fields}


def text_of(page: Any) -> str:
    return unescape(page.content.decode())


def test_list_shows_for_whom_each_is_on(superuser: Client) -> None:
    Flag("unknown-here").roll_out(percent=10, staff=True)
    declared = Flag("declared")
    page = text_of(superuser.get(f"{ROOT}flags/"))
    assert "on for 10 %, staff" in page
    assert f">{declared.name}</a>" in page
    assert re.findall(r'aria-current="true">(\w[^<]*)<', page.partition(">declared</a>")[2])[0] == "Off"
    assert "declared" not in text_of(superuser.get(f"{ROOT}flags/", {"q": "unknown"}))
    assert superuser.get(change_url("unknown-here")).status_code == 200


def test_says_when_an_off_will_end(superuser):
    checkout = Flag("new-checkout")
    checkout.set(True, ttl=3600)
    page = superuser.get(change_url("new-checkout"))
    answer = superuser.post(change_url("new-checkout"), form(page, state="off"), follow=True)
    ending = r"off for everybody \(time to live: 3\d\d\d s\)"
    assert re.search(f"The flag new-checkout is {ending}", text_of(answer))
    assert re.search(ending, text_of(superuser.get(FLAGS)))
    checkout.set(False)
    assert "time to live" not in text_of(superuser.get(FLAGS))


def test_rolls_out_and_says_who_did(client_of: ClientOf) -> None:
    checkout, client = Flag("new-checkout"), client_of("changer")
    page = client.get(change_url("new-checkout"))
    answer = client.post(change_url("new-checkout"), form(page, **FORM), follow=True)
    assert "The flag new-checkout is on for 25 %, user 7, group beta or press, staff." in text_of(answer)
    assert checkout.on(7)
    assert checkout.rollout.history()[0].actor == "changer"
    assert LogEntry.objects.get().object_id == "new-checkout"


def test_user_whose_username_is_a_number_can_change_a_flag(superuser, numeric_usernames):
    checkout = Flag("new-checkout")
    page = superuser.get(change_url("new-checkout"))
    superuser.post(change_url("new-checkout"), form(page, **FORM))
    assert checkout.rollout.history()[0].actor == str(User.objects.get().id)


def test_keeps_the_rules_that_the_form_does_not_show(superuser: Client) -> None:
    checkout = Flag("new-checkout")
    checkout.roll_out(where={"plan": "pro"}, variants={"blue": 1})
    page = superuser.get(change_url("new-checkout"))
    assert Form(page)["Percent of visitors"] == "100"
    superuser.post(change_url("new-checkout"), form(page, percent="50"))
    assert checkout.explain({"key": 1, "plan": "free"}).on is False
    assert str(checkout.rollout.get()) == "50 % with plan pro"


def test_one_click_goes_back(superuser: Client) -> None:
    checkout = Flag("new-checkout")
    with acting("ann"):
        checkout.roll_out(percent=10)
        checkout.roll_out(percent=90)
    page = superuser.get(change_url("new-checkout"))
    moments = re.findall(r'name="revert" value="([^"]+)"', text_of(page))
    assert "ann" in text_of(page)
    superuser.post(change_url("new-checkout"), form(page, revert=moments[0]))
    assert str(checkout.rollout.get()) == "10 %"
    page = superuser.get(change_url("new-checkout"))
    superuser.post(change_url("new-checkout"), form(page, revert=moments[1]))
    assert checkout.rollout.get() is None


def test_what_was_not_seen_is_not_replaced(superuser: Client) -> None:
    checkout = Flag("new-checkout")
    page = superuser.get(change_url("new-checkout"))
    checkout.set(False)  # somebody switches it off meanwhile
    answer = superuser.post(change_url("new-checkout"), form(page, **FORM), follow=True)
    assert "your change was not saved" in text_of(answer)
    assert not checkout.on(7)
    assert not LogEntry.objects.exists()


@pytest.mark.parametrize("percent", ["", "101", "much"])
def test_wrong_percentages_are_refused(superuser: Client, percent: str) -> None:
    checkout = Flag("new-checkout")
    page = superuser.get(change_url("new-checkout"))
    answer = superuser.post(change_url("new-checkout"), form(page, percent=percent), follow=True)
    assert "Nothing was changed" in text_of(answer)
    assert checkout.rollout.get() is None


def test_who_may_only_look_gets_no_form(client_of: ClientOf) -> None:
    checkout, client = Flag("new-checkout"), client_of("viewer")
    checkout.roll_out(percent=10)
    page = client.get(change_url("new-checkout"))
    assert "on for 10 %" in text_of(page)
    assert 'type="range"' not in text_of(page)
    assert client.post(change_url("new-checkout"), {"seen": "1-1", **FORM}).status_code == 403
    assert client_of("breaker").get(f"{ROOT}flags/").status_code == 403


def test_rules_that_were_not_edited_stay_exact(superuser: Client) -> None:
    checkout = Flag("new-checkout")
    checkout.roll_out(percent=0.4, groups=["Smith, Jones"])
    page = superuser.get(change_url("new-checkout"))
    assert Form(page)["Percent of visitors"] == "0.4"
    superuser.post(change_url("new-checkout"), form(page, percent="0.4", users="7, 8"))
    assert str(checkout.rollout.get()) == "0.4 %, user 7 or 8, group Smith, Jones"


def test_address_is_no_primary_key(superuser: Client) -> None:
    checkout = Flag("new-checkout")
    page = superuser.get(change_url("new-checkout"))
    answer = superuser.post(change_url("new-checkout"), form(page, percent="0", users="a@example.com"), follow=True)
    assert "There is no user with the username “a@example.com”." in text_of(answer)
    assert checkout.rollout.get() is None


def test_flag_that_is_rolled_out_can_be_switched_off(superuser: Client) -> None:
    checkout = Flag("new-checkout")
    checkout.roll_out(percent=100)
    page = superuser.get(change_url("new-checkout"))
    assert Form(page).data["state"] == "some"
    superuser.post(change_url("new-checkout"), Form(page).data | {"state": "off"})
    assert checkout.state() == "off for everybody; suspended: 100 %"


def click(client, flag, state):
    page = client.get(FLAGS, {"q": flag.name})
    return client.post(f"{FLAGS}{flag.name}/change/", form(page, q=flag.name, state=state), follow=True)


def test_list_switches_in_one_click_and_keeps_the_rules(client_of):
    checkout, client = Flag("new-checkout"), client_of("switcher")
    checkout.roll_out(percent=10, staff=True)
    states = {"on": "on for everybody; suspended:", "off": "off for everybody; suspended:", "some": "on for"}
    for state, words in states.items():
        answer = click(client, checkout, state)
        assert answer.redirect_chain == [(f"{FLAGS}?q=new-checkout", 302)]
        assert checkout.state() == f"{words} 10 %, staff"


def test_flag_that_is_on_by_default_is_listed_with_two_states(superuser):
    is_open = Flag("is-open", default=True)
    assert "For some" not in text_of(click(superuser, is_open, "off"))
    assert click(superuser, is_open, "some").status_code == 404
    assert is_open.get() is False


def test_for_some_needs_somebody(superuser):
    checkout, address = Flag("new-checkout"), change_url("new-checkout")
    checkout.set(True)
    answer = superuser.post(address, Form(superuser.get(address)).data | {"state": "some"})
    assert "Choose who gets it" in text_of(answer)
    assert checkout.get() is True


def test_mistake_keeps_the_entries(superuser):
    checkout, address = Flag("new-checkout"), change_url("new-checkout")
    entries = Form(superuser.get(address)).edited({"Percent of visitors": "101"})
    shown = Form(superuser.post(address, entries | {"state": "some", "add-groups": "beta"}))
    assert (shown.data["state"], shown.data["add-groups"], checkout.rollout.get()) == ("some", ["beta"], None)


def test_revert_of_a_rollout_brings_back_on_for_everybody(superuser):
    checkout, address = Flag("new-checkout"), change_url("new-checkout")
    checkout.set(True)
    checkout.roll_out(percent=10)
    page = superuser.get(address)
    answer = superuser.post(address, form(page, revert=page.context["changes"][0]["revert"]), follow=True)
    assert [str(each) for each in answer.context["messages"]] == [
        "The flag new-checkout is on for everybody; suspended: 10 %."
    ]
    assert checkout.get() is True


def test_list_of_refs_does_not_call_a_rollout_off(superuser):
    checkout = Flag("new-checkout")
    checkout.set(False)
    checkout.roll_out(percent=50)
    page = text_of(superuser.get(ROOT, {"q": checkout.name}))
    assert '"dref-value">on for 50 %<' in page
    assert "never set" not in page


def test_summary_of_a_rollout_is_translated_in_the_admin_only(superuser: Client) -> None:
    checkout = Flag("new-checkout")
    checkout.roll_out(groups=["a", "b"])
    with translation.override("de"):
        assert "Gruppe a oder b" in text_of(superuser.get(f"{ROOT}flags/"))
        assert "group a or b" in checkout.state()


def test_exclusions_and_a_percentage_by_attribute(superuser):
    checkout = Flag("new-checkout")
    new = {"percent": "50", "percent_by": "company", "exclude_users": "7, 8", "add-exclude_groups": "press"}
    new |= {"where": "plan = pro\r\n", "exclude_where": "company = 1, 2\r\ncountry=us"}
    page = superuser.post(
        change_url("new-checkout"), form(superuser.get(change_url("new-checkout")), **new), follow=True
    )
    rules = "by company with plan pro, not user 7 or 8, not group press, not with company 1 or 2, not with country us"
    assert checkout.state() == f"on for 50 % {rules}"
    assert f"</strong> 50 % {rules}</div>" in text_of(page)
    assert ">\ncompany = 1, 2\ncountry = us</textarea>" in text_of(page)
    assert "do not exist, so they match nobody: press" in text_of(page)
    page = superuser.post(change_url("new-checkout"), form(page, percent="60"), follow=True)
    assert checkout.state() == f"on for 60 % {rules}"
    emptied = dict.fromkeys(new.keys() - {"add-exclude_groups"}, "") | {"remove-exclude_groups": "press"}
    page = superuser.post(change_url("new-checkout"), form(page, **emptied | {"percent": "5"}), follow=True)
    assert checkout.state() == "on for 5 %"
    superuser.post(change_url("new-checkout"), form(page, revert=checkout.rollout.history()[0].when.isoformat()))
    assert checkout.state() == f"on for 60 % {rules}"


def test_a_condition_changes_neither_the_percentage_nor_other_lines(superuser):
    checkout = Flag("new-checkout")
    checkout.roll_out(users=[7], exclude_where={"company": "Smith, Jones"})
    fields = {"percent": "0", "where": "plan = pro", "exclude_where": 'company = "Smith, Jones"\r\ncountry = us'}
    superuser.post(change_url("new-checkout"), form(superuser.get(change_url("new-checkout")), **fields))
    assert checkout.state() == "on for 0 % with plan pro, user 7, not with company Smith, Jones, not with country us"


@pytest.mark.parametrize("line", ["company", "company =", "= 7", "company != 7", "company == 7", "age >= 18"])
def test_wrong_conditions_are_refused(superuser, line):
    checkout = Flag("new-checkout")
    page = superuser.get(change_url("new-checkout"))
    answer = superuser.post(change_url("new-checkout"), form(page, percent="5", exclude_where=line), follow=True)
    assert "is not a condition" in text_of(answer)
    assert checkout.rollout.get() is None


def test_an_excluded_name_that_is_no_key_is_pointed_out(superuser):
    checkout = Flag("new-checkout")
    checkout.roll_out(percent=100, exclude_users=["ann", "007", 9999, User.objects.get()])
    assert "nobody who logs in: 007, 9999, ann<" in text_of(superuser.get(change_url(checkout.name)))


def test_warns_of_rules_that_give_it_to_nobody(superuser):
    checkout = Flag("new-checkout")
    checkout.roll_out(variants={"blue": 1})
    assert "on for nobody yet" in text_of(superuser.get(change_url(checkout.name)))


def test_history_tells_a_running_rollout_from_off(superuser):
    checkout = Flag("new-checkout")
    checkout.roll_out(percent=50)
    checkout.set(False)
    checkout.delete()
    cells = re.findall(r'"dref-change"><div>(.*?)</div>', text_of(superuser.get(change_url(checkout.name))))
    assert cells[:4] == ["Off", "For some", "For some", "Off"]
