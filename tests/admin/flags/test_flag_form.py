"""A flag's form loses no input: not to a colleague, a double click, or a group that it cannot offer."""

from datetime import UTC, datetime

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Group, User
from django.contrib.messages import get_messages
from django.db import OperationalError, connection

from dref_django import Flag
from dref_django.rollouts.rollout import Rollout
from dref_django.testing import isolate
from tests.admin.conftest import ROOT
from tests.admin.forms import Form
from tests.admin.page_text import words
from tests.management.conftest import dref

FLAGS = f"{ROOT}flags/"
PAGE = f"{FLAGS}chosen/change/"


@pytest.fixture
def flag():
    with isolate():
        yield Flag("chosen", label="New checkout")


@pytest.fixture
def owner(client_of, flag):
    return client_of("owner")


def save(owner, entries, page=None):
    return owner.post(PAGE, Form(page or owner.get(PAGE)).data | {"state": "some"} | entries, follow=True)


def said(page):
    return [str(each) for each in get_messages(page.wsgi_request)]


class TestGroups:
    @pytest.mark.parametrize("name", ["Sales, EMEA", ' 5% "off";\nnow '])
    def test_members_of_an_excluded_group_do_not_get_the_flag(self, owner, flag, name):
        member = User.objects.create(username="ann")
        member.groups.create(name=name)
        page = owner.get(PAGE)
        assert "typed-groups" not in page.text
        save(owner, {"percent": "100", "add-exclude_groups": Form(page).boxes["add-exclude_groups"]}, page)
        assert (flag.on(member), flag.on(User.objects.get(username="owner"))) == (False, True)
        save(owner, {"remove-exclude_groups": Form(owner.get(PAGE)).boxes["remove-exclude_groups"]})
        assert flag.rollout.get().exclude_groups == set()

    def test_thousands_of_groups_are_searched_and_kept(self, owner, flag):
        names = [f"team {number:04}" for number in range(3000)]
        Group.objects.bulk_create(Group(name=name) for name in names)
        flag.roll_out(groups=[*names[:1500], "gone"])
        page = owner.get(PAGE)
        assert len(Form(page).boxes["add-groups"]) == 100
        assert "do not exist, so they match nobody: gone" in page.text
        (found,) = owner.get(PAGE, {"groups": "M 2999"}).json()["offered"]
        save(owner, {"add-groups": found["value"]}, page)
        assert flag.rollout.get().groups == {*names[:1500], "gone", "team 2999"}

    def test_only_who_may_change_flags_may_search_them(self, client_of, flag):
        assert client_of("onlooker").get(PAGE, {"groups": ""}).status_code == 403

    def test_names_are_typed_if_the_groups_cannot_be_read(self, owner, flag):
        def refuse_groups(execute, sql, params, many, context):
            if "auth_group" in sql and "auth_permission" not in sql:
                raise OperationalError("no such table")
            return execute(sql, params, many, context)

        flag.roll_out(groups=["beta"])
        with connection.execute_wrapper(refuse_groups):
            assert "typed-groups" in Form(owner.get(PAGE)).data
            save(owner, {"typed-groups": "“Sales, EMEA”, press"})
        assert flag.rollout.get().groups == {"beta", "Sales, EMEA", "press"}

    def test_page_that_posts_them_as_text_is_not_saved_without_them(self, owner, flag):
        assert "out of date" in save(owner, {"percent": "100", "exclude_groups": "press"}).text
        assert flag.rollout.get() is None


def test_entries_survive_a_colleagues_change_and_do_not_undo_it(owner, flag):
    Group.objects.create(name="beta")
    flag.roll_out(percent=10)
    page = owner.get(PAGE)
    flag.roll_out(percent=20, staff=True, groups=["press"])
    flag.set(False)
    again = save(owner, {"users": "owner", "add-groups": "beta"}, page)
    assert (again.status_code, flag.for_everybody.get()) == (409, False)
    assert "your change was not saved. Your entries are still in the form." in words(again)
    assert said(save(owner, {}, again)) == [
        "The flag New checkout is on for 20 %, user owner, group beta or press, staff."
    ]


@pytest.mark.parametrize("percent", ["50", "much"])
def test_off_says_that_the_edited_rules_were_not_saved(owner, flag, percent):
    flag.roll_out(percent=10)
    (message,) = said(save(owner, {"percent": percent, "state": "off"}))
    assert message.startswith("Your changes to the rules were not saved.")
    assert message.endswith("is off for everybody; suspended: 10 %.")
    assert LogEntry.objects.get().change_message == "Rollout suspended"


@pytest.mark.parametrize("is_first_reply_dropped", [False, True])
@pytest.mark.parametrize("button", ["list", "off", "rules", "revert"])
def test_double_click_gives_one_true_message(owner, flag, button, is_first_reply_dropped):
    flag.roll_out(percent=10)
    flag.roll_out(percent=20)
    page = owner.get(PAGE)
    form, seen = Form(page).data, {"seen": Form(page).data["seen"]}
    data, state = {
        "list": (seen | {"state": "on", "q": ""}, "on for everybody; suspended: 20 %"),
        "off": (form | {"state": "off"}, "off for everybody; suspended: 20 %"),
        "rules": (form | {"users": "owner", "add-groups": "beta"}, "on for 20 %, user owner, group beta"),
        "revert": (seen | {"revert": page.context["changes"][0]["revert"]}, "on for 10 %"),
    }[button]
    owner.post(PAGE, data)
    if is_first_reply_dropped:
        del owner.cookies["messages"]
    assert said(owner.post(PAGE, data, follow=True)) == [f"The flag New checkout is {state}."]
    assert LogEntry.objects.count() == 1


def test_search_without_a_match_does_not_deny_the_flags(owner, flag):
    assert "New checkout" in owner.get(FLAGS, {"q": " W CHECK"}).text
    assert "Nothing matches “tick”." in words(owner.get(FLAGS, {"q": "tick"}))


def test_link_to_a_deleted_flag_leads_to_the_list(owner):
    assert owner.get(f"{FLAGS}gone/change/").url == FLAGS


@pytest.mark.parametrize("fields", [{"q": ""}, {"percent": "10"}], ids=["list", "form"])
def test_off_works_from_an_outdated_page(owner, flag, fields):
    flag.roll_out(percent=10)
    seen = {"seen": Form(owner.get(PAGE)).data["seen"], "shown-percent": "10"}
    flag.roll_out(percent=60)
    flag.set(True)
    owner.post(PAGE, seen | fields | {"state": "off"})
    assert flag.state() == "off for everybody; suspended: 60 %"


def test_refusal_on_the_list_names_the_flag(owner, flag):
    flag.set(False)
    (message,) = said(owner.post(PAGE, {"seen": "0-0", "q": "", "state": "on"}))
    assert message.startswith("“New checkout”: Somebody else")


class TestDates:
    @pytest.fixture(autouse=True)
    def _berlin(self, settings):
        settings.TIME_ZONE = "Europe/Berlin"

    @pytest.mark.parametrize(
        ("rule", "year", "text", "why"),
        [("until", 2020, "until", "already ended"), ("start", 2999, "from", "not started")],
    )
    def test_rollout_that_is_not_running_says_so_everywhere(self, superuser, flag, rule, year, text, why):
        flag.roll_out(percent=20, **{rule: datetime(year, 1, 1, tzinfo=UTC)})
        state = f"off for everybody; rollout: 20 %, {text} {year}-01-01 01:00 CET ({why})"
        for url in (FLAGS, PAGE, f"{ROOT}?q=chosen"):
            assert state in words(superuser.get(url))
        assert f"For some ({why})" in words(superuser.get(FLAGS))
        assert superuser.get(PAGE).context["changes"][0]["fields"][0][2].endswith(f"({why})")
        for command in (["rollout", "chosen"], ["list", "chosen"], ["list", "chosen", "--json"]):
            assert why in dref(*command).out

    @pytest.mark.parametrize("use_tz", [True, False])
    def test_are_typed_in_the_sites_time_zone(self, owner, flag, settings, use_tz):
        settings.USE_TZ = use_tz
        save(owner, {"percent": "5", "start": "2020-07-01 12:00"})
        assert flag.rollout.get().start == datetime(2020, 7, 1, 10, tzinfo=UTC)
        assert Form(owner.get(PAGE))["Start"] == "2020-07-01 12:00:00"

    def test_that_were_not_edited_stay_exact(self, owner, flag):
        dates = {"start": datetime(2020, 1, 1, 0, 0, 0, 5, UTC), "until": datetime.max.replace(tzinfo=UTC)}
        flag.roll_out(percent=5, **dates)
        save(owner, {"percent": "6"})
        assert flag.rollout.get() == Rollout(percent=6, **dates)

    def test_mistyped_one_is_kept_and_removes_nothing(self, owner, flag):
        flag.roll_out(percent=5, until=datetime(2999, 1, 1, tzinfo=UTC))
        page = save(owner, {"until": "soon"})
        assert "End: Enter a valid date/time." in words(page)
        assert (Form(page)["End"], flag.rollout.get().until.year) == ("soon", 2999)


def attributes(request):
    return {"country": None}


def test_unknown_attribute_is_pointed_out(owner, flag, settings):
    settings.DREF_VISITOR_ATTRIBUTES = f"{__name__}.attributes"
    page = save(owner, {"percent": "5", "where": "contry = at\ncountry = de\nsigned_in = true"})
    assert "check their spelling: contry<" in page.text
    assert "provides no 'contry'." in dref("rollout", "chosen", "--where", "contry=at", "country=de").err


def test_list_says_that_a_group_is_gone(owner, flag):
    flag.roll_out(groups=[Group.objects.create(name="beta")])
    assert "on for group beta" in words(owner.get(FLAGS))
    assert "do not exist" not in words(owner.get(FLAGS))
    Group.objects.all().delete()
    assert "do not exist, so they match nobody: beta" in words(owner.get(FLAGS))
