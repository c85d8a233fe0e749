"""A flag's rules and a schedule's times in a real browser: dates, an outage, and Back."""

from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group

from dref_django import Flag, backends, schedule
from dref_django.backends.retry import NotSent
from dref_django.schedules import records
from dref_django.testing import isolate
from tests.browser.admin.looks import look
from tests.browser.admin.staff import REFS, SUBMIT, Staff

pytestmark = pytest.mark.trial
PAGE = f"{REFS}flags/basket/change/"


@pytest.fixture
def staff(live_server, admin_client, chrome, settings):
    settings.TIME_ZONE = "Europe/Berlin"
    with isolate(), chrome.page() as page:
        page.call("Network.setCookie", name="sessionid", value=admin_client.session.session_key, url=live_server.url)
        page.look(width=1200, height=900, scheme="light")
        yield Staff(page, SimpleNamespace(addresses=[f"{live_server.url}/"]))


def type_into(staff, selector, text):
    staff.page.evaluate(f"document.querySelector('{selector}').focus()")
    staff.page.evaluate("document.activeElement.select()")
    staff.page.call("Input.insertText", text=text)


def go_back(staff, steps):
    """Returns to an earlier page, which the browser loads anew and fills with what was typed there."""
    staff.page.evaluate(f"void (window.isOld = true, history.go(-{steps}))")
    staff.page.wait_for("!window.isOld && document.readyState === 'complete'")


def test_ended_rollout_says_so_and_its_end_can_be_changed_and_removed(staff, tmp_path):
    flag = Flag("basket")
    flag.roll_out(percent=20, until=datetime(2020, 1, 1, tzinfo=UTC))
    staff.visit(PAGE)
    type_into(staff, "#dref-percent", "100")
    staff.press(SUBMIT)
    assert staff.texts(".messagelist li") == [
        "The flag basket is off for everybody; rollout: 100 %, until 2020-01-01 01:00 CET (already ended)."
    ]
    look(staff, "already ended", tmp_path, tmp_path)
    type_into(staff, "#dref-until", "2999-01-01 18:30")
    staff.page.wait_for_text("#dref-sentence", "With these rules, it is on for 100 %, until 2999-01-01 18:30 CET.")
    staff.press(SUBMIT)
    assert flag.rollout.get().until == datetime(2999, 1, 1, 17, 30, tzinfo=UTC)
    staff.fill("#dref-until", "")
    staff.press(SUBMIT)
    assert flag.state() == "on for 100 %"


def test_failed_save_keeps_the_rules(staff, monkeypatch):
    def refuse(commands, now, timeout):
        raise NotSent("connection refused")

    flag, backend = Flag("basket"), backends.get_backend()
    execute = backend.execute
    Group.objects.create(name="beta")
    flag.roll_out(percent=20, groups=["press"])
    staff.visit(PAGE)
    staff.fill("#dref-percent", "35")
    staff.fill("#dref-users", "admin")
    staff.page.evaluate("void (document.querySelector('[name=add-groups]').checked = true)")
    with monkeypatch.context() as outage:
        outage.setattr(backend, "send", refuse)
        outage.setattr(backend, "execute", lambda commands, **options: execute(commands, timeout=0.01))
        staff.press(SUBMIT)
    assert "Nothing was changed" in staff.texts(".messagelist li")[0]
    assert staff.has("#dref-percent[value='35']")
    staff.press(SUBMIT)
    assert staff.texts("#dref-now") == ["This flag is on for 35 %, user admin, group beta or press."]


def test_back_and_save_does_not_undo_a_colleagues_percentage(staff):
    flag = Flag("basket")
    flag.roll_out(percent=10)
    staff.visit(PAGE)
    type_into(staff, "#dref-percent", "11")
    staff.press(SUBMIT)
    flag.roll_out(percent=22)
    go_back(staff, 1)
    type_into(staff, "#dref-users", "admin")
    staff.press(SUBMIT)
    assert flag.rollout.get().percent == 22


@pytest.mark.usefixtures("own_schedules")
def test_back_shows_a_colleagues_times(staff):
    schedule(every=3600, name="report")(print)
    staff.visit(f"{REFS}schedules/times/?name=report")
    type_into(staff, "#id_expression", "@every 11m")
    staff.press("[name=preview]")
    staff.press("[name=save]")
    records.change_times("report", "ann", "@every 22m")
    go_back(staff, 2)
    staff.press("[name=preview]")
    assert staff.value("#id_expression") == "@every 22m"
