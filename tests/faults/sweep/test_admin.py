"""The admin's forms. Its log is part of the state: it lists each change that was or may have been made."""

from http import HTTPStatus

import pytest
from django.contrib import messages
from django.contrib.admin.models import LogEntry
from django.db import connections

from dref_django import Counter, DRef, Flag, Limit, Log, OutcomeUnknown, Unavailable, schedule
from dref_django.core.commands import Acquire
from dref_django.locks.inspection import lock_info
from dref_django.rollouts.flag import flag_for
from tests.admin.conftest import ROOT, break_url, change_url, client_of, superuser  # noqa: F401
from tests.admin.forms import Form
from tests.faults.sweep.exceptions import CLEAN_UP, IN_PART
from tests.faults.sweep.outages import BRIEF_LEASE
from tests.faults.sweep.states import log_state, prepare_flag, ref_state, schedule_state, store_with_history


@pytest.fixture
def post(sweep, superuser):  # noqa: F811
    """Sweeps the POST of a form. `url` and `data` may be functions, which are called after `prepare`."""

    def post(url, data, state, prepare=list, entries=1, **options):
        request = {}

        def fill_in():
            LogEntry.objects.all().delete()
            prepare()
            request["path"] = url() if callable(url) else url
            request["data"] = data() if callable(data) else data

        def submit():
            LogEntry.objects.all().delete()
            superuser.cookies.pop("messages", None)
            error = error_of(superuser.post(**request))
            if isinstance(error, Unavailable):
                assert not LogEntry.objects.exists()
            elif sweep.backend.outage is not None and sweep.backend.failed_request is not None:
                assert LogEntry.objects.count() == entries, error
            if error is not None:
                raise error

        sweep(submit, state, fill_in, **options)

    return post


def error_of(response):
    """Returns what a response tells the user, as an exception, or None for a success."""
    assert response.status_code in (HTTPStatus.FOUND, HTTPStatus.SERVICE_UNAVAILABLE)
    failures = [str(each) for each in messages.get_messages(response.wsgi_request) if each.level == messages.ERROR]
    if not failures:
        return None
    (trouble,) = failures
    if "Nothing was changed" in trouble:
        return Unavailable(trouble)
    return OutcomeUnknown(trouble)


@pytest.mark.parametrize(
    ("percent", "data"),
    [(None, {"state": "on"}), (10, {"state": "off"}), (10, {"state": "some", "percent": "50"})],
    ids=["on", "off", "rules"],
)
def test_flag(post, percent, data):
    flag = Flag("sale")

    def form():
        return {"seen": f"{flag.version()}-{flag.rollout.version()}", **data}

    post(change_url("sale"), form, flag.state, lambda: prepare_flag(flag, percent))


def test_delete_an_undeclared_flag(post):
    flag = flag_for("gone")
    url = change_url("gone").replace("/change/", "/delete/")
    post(url, lambda: {"version": flag.version()}, flag.state, lambda: prepare_flag(flag, 10, True), allowed=IN_PART)


@pytest.mark.parametrize("is_atomic", [False, True])
def test_settings(post, superuser, monkeypatch, is_atomic):  # noqa: F811
    class Shop:
        seats = DRef("seats", 5)
        price = DRef("price", 5)

    monkeypatch.setitem(connections["default"].settings_dict, "ATOMIC_REQUESTS", is_atomic)
    url = f"{ROOT}settings/{__name__}.{Shop.__qualname__}/form/"
    form = {}

    def fill_in():
        if not form:
            form.update(Form(superuser.get(url)).edited({"Seats": "6", "Price": "7"}))

    post(url, form, lambda: (ref_state(Shop.seats)(), ref_state(Shop.price)()), fill_in, entries=2)


@pytest.mark.parametrize(("history", "allowed"), [(10, None), (0, CLEAN_UP)])
def test_value(post, history, allowed):
    counter = Counter("a", history=history)
    post(
        change_url("a"),
        lambda: {"version": counter.version(), "value": "6"},
        ref_state(counter),
        lambda: store_with_history("a", 5),
        allowed=allowed,
    )


def test_reset(post):
    counter = Counter("a")
    url = change_url("a").replace("/change/", "/delete/")
    post(url, lambda: {"version": counter.version()}, ref_state(counter), lambda: counter.set(5))


@pytest.mark.parametrize("action", ["pause", "run"])
def test_schedule(post, own_schedules, action):
    schedule(every=3600, name="report")(lambda: None)
    post(f"{ROOT}schedules/", {"name": "report", "action": action}, schedule_state)


def test_clear_a_log(post):
    log = Log("events")
    post(f"{ROOT}logs/events/?name=events", {"action": "clear", "sure": "1"}, log_state(log), lambda: log.append(1))


def test_reset_a_limit(post):
    limit = Limit("api", "5/h")
    post(
        f"{ROOT}limits/?name=api",
        {"key": "ann", "reset": "1"},
        lambda: limit.usage("ann")[0].used,
        lambda: limit.take("ann"),
    )


def test_break_a_lock(post, sweep):
    post(
        lambda: break_url("a", lock_info("a").token),
        {},
        lambda: lock_info("a") is None,
        lambda: sweep.backend.execute([Acquire("lock:a", "another/1", BRIEF_LEASE)]),
    )
