"""The page of schedules: what it shows, and pausing, resuming and running them."""

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.test import Client

from dref_django import schedule
from dref_django.schedules import declared, records, undeclared
from dref_django.schedules.scheduler import Scheduler
from tests.admin.conftest import ROOT, ClientOf
from tests.admin.page_text import text_of
from tests.schedules.trouble import hanging
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("any_backend", "own_schedules")]
PAGE = f"{ROOT}schedules/"
FORM = f"{PAGE}times/?name=billing"
YEAR = 365 * 86400


@contextmanager
def scheduler() -> Iterator[None]:
    running = Scheduler("default")
    thread = threading.Thread(target=running.run)
    thread.start()
    try:
        wait_until(lambda: bool(records.schedulers("default")), "the scheduler", PATIENCE)
        yield
    finally:
        running.stop()
        thread.join()


def press(client: Client, name: str, action: str) -> str:
    return text_of(client.post(PAGE, {"name": name, "action": action}, follow=True))


def messages_of(page):
    return [str(message) for message in page.context["messages"]]


def test_shows_when_how_and_where_each_ran(superuser: Client) -> None:
    @schedule(every=YEAR, name="billing")
    def billing() -> None:
        raise ValueError("no such <customer>")

    schedule(every=YEAR, name="cleaning")(print)
    page = text_of(superuser.get(PAGE))
    assert "No scheduler is running" in page
    assert "It has never run." in page
    with scheduler():
        assert "billing will run as soon as" in press(superuser, "billing", "run")
        wait_until(lambda: any(run.error for run in records.statuses()[0].state.runs), "the run", PATIENCE)
        page = superuser.get(PAGE).content.decode()
    assert "failed: ValueError: no such &lt;customer&gt;" in page
    assert "requested by superuser" in page
    assert "Schedulers run on" in page
    assert "Every 365 days" in page
    assert "billing" not in text_of(superuser.get(PAGE, {"q": "clean"}))


def test_pauses_and_resumes_with_a_trace(client_of: ClientOf) -> None:
    schedule(every=YEAR, name="billing")(print)
    client = client_of("changer")
    assert "billing was paused." in press(client, "billing", "pause")
    assert "is already paused" in press(client, "billing", "pause")
    assert "paused by changer" in text_of(client.get(PAGE))
    assert "billing was resumed." in press(client, "billing", "resume")
    entries = LogEntry.objects.order_by("pk")
    assert [(each.object_repr, each.change_message) for each in entries] == [
        ("schedule billing", "It was paused."),
        ("schedule billing", "It was resumed."),
    ]


def test_who_may_only_look_gets_no_buttons(client_of: ClientOf) -> None:
    schedule(every=YEAR, name="billing")(print)
    viewer = client_of("viewer")
    assert "<button name=" not in text_of(viewer.get(PAGE))
    assert viewer.post(PAGE, {"name": "billing", "action": "pause"}).status_code == 403
    assert client_of("breaker").get(PAGE).status_code == 403
    assert not records.statuses()[0].state.paused_by


def test_what_is_not_there_changes_nothing(superuser: Client) -> None:
    schedule(every=YEAR, name="billing")(print)
    assert superuser.post(PAGE, {"name": "billing", "action": "delete"}).status_code == 404
    assert "There is no schedule removed." in press(superuser, "removed", "run")
    assert not LogEntry.objects.exists()


def test_search_finds_any_part_in_any_case(superuser):
    schedule(every=YEAR, name="app.schedules.tick")(print)
    assert "app.schedules.tick" in superuser.get(PAGE, {"q": "TICK"}).text
    assert "Nothing matches “tock”." in superuser.get(PAGE, {"q": "tock"}).text


def test_paused_schedule_runs_once_also_after_a_double_click(superuser):
    ran = threading.Semaphore(0)
    schedule(every=YEAR, name="billing")(ran.release)
    records.pause("billing", "ann")
    page = superuser.get(PAGE)
    assert 'value="run"' in page.text
    fields = {"name": "billing", "action": "run", "seen": page.context["rows"][0]["seen"]}
    with scheduler():
        superuser.post(PAGE, fields)
        assert ran.acquire(timeout=PATIENCE)
        page = superuser.post(PAGE, fields, follow=True)
    assert messages_of(page) == ["The schedule billing will run as soon as a scheduler is free. It stays paused."]
    state = records.statuses()[0].state
    assert (state.paused_by, len(state.runs), state.requests) == ("ann", 1, ())
    superuser.post(PAGE, fields | {"seen": page.context["rows"][0]["seen"]})
    assert "Cancel the run" in superuser.get(PAGE).text


def test_queued_run_is_shown_and_cancelled_by_pause(superuser):
    with hanging(every=YEAR):
        page = superuser.post(PAGE, {"name": "sync", "action": "run"}, follow=True)
        assert len(messages_of(page)) == 1
        assert all(text in page.text for text in ("A run is queued", "by superuser", "waits for the current run"))
        page = superuser.post(PAGE, {"name": "sync", "action": "pause"}, follow=True)
        assert messages_of(page) == ["The schedule sync was paused. Its requested run was cancelled."]
        assert "A run is queued" not in press(superuser, "sync", "resume")


def test_timetable_that_nobody_can_read_is_said_to_be(superuser: Client) -> None:
    schedule("a b c d e", name="billing")(print)
    answer = superuser.get(PAGE)
    assert (answer.status_code, "is not a valid cron expression" in text_of(answer)) == (503, True)


def test_stuck_run_is_shown(superuser: Client) -> None:
    with hanging(every=YEAR, time_limit=0.01):
        wait_until(lambda: records.statuses()[0].stuck is not None, "the time limit", PATIENCE)
        assert "STUCK" in text_of(superuser.get(PAGE))
        assert "It waits for the run on" in press(superuser, "sync", "run")


def test_stored_schedule_that_is_not_declared_is_shown_and_forgotten(client_of: ClientOf) -> None:
    schedule(every=YEAR, name="jobs.charge")(print)
    records.pause("jobs.charge", "ann")
    superuser, changer = client_of("superuser"), client_of("changer")
    assert "Nothing was done" in press(superuser, "jobs.charge", "forget")
    declared.DECLARED.clear()
    assert "paused by ann" in text_of(changer.get(PAGE)).partition("Stored, but not declared")[2]
    assert changer.post(PAGE, {"name": "jobs.charge", "action": "forget"}).status_code == 403
    assert "jobs.charge was forgotten" in press(superuser, "jobs.charge", "forget")
    assert (undeclared.find("default"), LogEntry.objects.get().change_message) == ([], "It was forgotten.")


class TestTimes:
    @pytest.fixture(autouse=True)
    def _billing(self, own_schedules: None) -> None:
        schedule("0 3 * * *", timezone="Europe/Berlin", name="billing")(print)

    def previewed(self, client: Client, expression: str) -> dict[str, str]:
        """What the browser sends for "Save", after the preview."""
        fields = {"expression": expression, "timezone": "UTC"}
        shown = client.post(FORM, fields).context
        assert len(shown["preview"]["runs"]) == 5
        return {**fields, "seen": shown["seen"], "previewed": shown["preview"]["key"], "save": ""}

    def test_preview_change_and_way_back_with_a_trace(self, client_of: ClientOf) -> None:
        client = client_of("changer")
        assert client.get(FORM).context["form"].initial == {"expression": "0 3 * * *", "timezone": "Europe/Berlin"}
        fields = self.previewed(client, "30 5 * * *")
        assert records.statuses()[0].times is None
        page = text_of(client.post(FORM, fields, follow=True))
        assert ("At 05:30 every day (UTC)" in page, "changed by changer" in page) == (True, True)
        assert "Go back to the declared times" in text_of(client.get(FORM))
        assert "At 03:00 every day (Europe/Berlin)" in press(client, "billing", "reset")
        assert [each.change_message for each in LogEntry.objects.order_by("pk")] == [
            "Changed the times to: At 05:30 every day (UTC).",
            "Reset to the declared times.",
        ]

    @pytest.mark.parametrize(
        ("change", "text"),
        [
            ({"expression": "* * * * *"}, "Check the next runs"),
            ({"expression": "61 * * * *"}, "not a valid cron expression"),
            ({"timezone": "Europe/Berln"}, "not a known time zone"),
            ({"seen": "2026-01-01"}, "else has changed the times"),
        ],
    )
    def test_what_is_not_saved(self, superuser: Client, change: dict[str, str], text: str) -> None:
        assert text in text_of(superuser.post(FORM, self.previewed(superuser, "@daily") | change))
        assert (records.statuses()[0].times, LogEntry.objects.exists()) == (None, False)

    def test_double_click_on_save_is_no_conflict(self, superuser):
        fields = self.previewed(superuser, "30 5 * * *")
        superuser.post(FORM, fields)
        page = superuser.post(FORM, fields, follow=True)
        assert messages_of(page) == ["The times of the schedule billing were changed."]

    def test_user_whose_username_is_a_number_can_change_them_and_pause(self, superuser, numeric_usernames):
        number = User.objects.get().id
        page = superuser.post(FORM, self.previewed(superuser, "30 5 * * *"), follow=True)
        assert f"changed by {number}" in text_of(page)
        assert f"paused by {number}" in press(superuser, "billing", "pause")

    def test_it_needs_the_permission_to_change(self, client_of: ClientOf) -> None:
        viewer, fields = client_of("viewer"), self.previewed(client_of("changer"), "@daily")
        assert "Change times" not in text_of(viewer.get(PAGE))
        assert (viewer.get(FORM).status_code, viewer.post(FORM, fields).status_code) == (403, 403)
        assert viewer.post(PAGE, {"name": "billing", "action": "reset"}).status_code == 403


def cancel_form(client):
    client.post(PAGE, {"name": "billing", "action": "run"}, follow=True)
    queued = re.search(r'name="queued" value="([^"]+)"', client.get(PAGE).text)[1]
    return {"name": "billing", "action": "cancel", "queued": queued}


def test_cancel_does_not_pause_a_schedule_that_was_resumed(superuser):
    schedule(every=YEAR, name="billing")(print)
    records.pause("billing", "ann")
    form = cancel_form(superuser)
    records.resume("billing", "ann")
    page = superuser.post(PAGE, form, follow=True)
    assert messages_of(page) == ["The requested run of the schedule billing was cancelled."]
    state = records.statuses()[0].state
    assert (state.paused_by, state.requests) == ("", ())


def test_cancel_leaves_a_later_request_alone(superuser):
    ran = threading.Event()
    schedule(every=YEAR, name="billing")(ran.set)
    form = cancel_form(superuser)
    with scheduler():
        assert ran.wait(PATIENCE)
    records.run_now("billing", "ann")
    assert "has already started" in messages_of(superuser.post(PAGE, form, follow=True))[0]
    assert [each.actor for each in records.statuses()[0].state.requests] == ["ann"]


def test_preview_says_that_a_colleague_has_changed_the_times(superuser):
    schedule(every=YEAR, name="billing")(print)
    records.change_times("billing", "ann", "@every 1h")
    page = superuser.post(FORM, {"seen": "", "expression": "@every 5m", "preview": ""})
    assert messages_of(page) == ["Somebody else has changed the times. Nothing was saved."]
