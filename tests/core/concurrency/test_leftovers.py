"""A job inherits nothing that another has activated. tests/ecosystem/test_leftover_tenants.py tries tenants."""

import io
import queue
import threading
from contextlib import ExitStack, suppress
from contextvars import ContextVar

import pytest
from django.core.cache import caches
from django.core.management import call_command
from django.db import connection
from django.tasks import task_backends
from django.urls import get_urlconf, set_urlconf
from django.utils import timezone, translation

from dref_django import Counter, Election, Flag, LockLost, Log, schedule, start_schedules
from dref_django.backends import get_backend
from dref_django.locks.inspection import break_lock
from dref_django.rollouts.flag import on_flag_change
from dref_django.schedules.background import stop_schedules
from tests.support.own_logs import empty_store, own_logs  # noqa: F401
from tests.support.patience import PATIENCE
from tests.support.successive_jobs import KINDS, as_schedules

pytestmark = pytest.mark.usefixtures("empty_store", "own_schedules")


def activate():
    translation.activate("de")
    timezone.activate("Pacific/Honolulu")
    set_urlconf("dref_django.urls")
    connection.queries_log.append({"sql": "SELECT 1"})


def active():
    return translation.get_language(), timezone.get_current_timezone_name(), get_urlconf(), connection.queries


@pytest.mark.parametrize("kind", KINDS)
def test_job_starts_with_the_defaults(kind, settings):
    assert KINDS[kind](activate, active) == (settings.LANGUAGE_CODE, settings.TIME_ZONE, None, [])


@pytest.mark.parametrize("kind", KINDS)
def test_job_inherits_no_context_variable_but_reuses_the_clients(kind):
    customer = ContextVar("customer", default=None)
    clients = []

    def first():
        customer.set("acme")
        clients.append((caches["default"], task_backends["default"]))

    def second():
        return customer.get(), (caches["default"], task_backends["default"]) == clients[0]

    assert KINDS[kind](first, second) == (None, True)


def test_run_of_a_schedule_inherits_no_thread_local():
    local = threading.local()
    assert as_schedules(lambda: vars(local).update(customer="acme"), lambda: vars(local)) == {}


def activating_once(languages):
    def handle(event):
        if event.value == 1:
            translation.activate("de")
        languages.put(translation.get_language())

    return handle


def test_lone_callback_keeps_what_it_activates_once():
    languages = queue.SimpleQueue()
    orders = Counter("orders")
    with orders.on_change(activating_once(languages)) as subscription:
        subscription.started.result(PATIENCE)
        for _ in range(5):
            orders.increment()
            assert languages.get(timeout=PATIENCE) == "de"


def test_lone_callback_keeps_it_across_its_refs():
    languages = queue.SimpleQueue()
    handle = activating_once(languages)
    orders = Counter("orders")
    refunds = Counter("refunds")
    with orders.on_change(handle), refunds.on_change(handle):
        orders.increment()
        assert languages.get(timeout=PATIENCE) == "de"
        refunds.increment(2)
        assert languages.get(timeout=PATIENCE) == "de"


class Mailer:
    def __init__(self):
        self.languages = queue.SimpleQueue()

    def handle(self, change):
        activating_once(self.languages)(change)


@pytest.mark.parametrize("is_same_instance", [True, False])
def test_method_keeps_it_only_for_its_own_instance(is_same_instance):
    first = Mailer()
    second = first if is_same_instance else Mailer()
    orders = Counter("orders")
    refunds = Counter("refunds")
    with orders.on_change(first.handle), refunds.on_change(second.handle):
        orders.increment()
        assert first.languages.get(timeout=PATIENCE) == "de"
        refunds.increment(2)
        assert (second.languages.get(timeout=PATIENCE) == "de") is is_same_instance


def test_lone_callback_keeps_it_across_its_flags():
    languages = queue.SimpleQueue()
    flags = [Flag("first"), Flag("second")]

    def handle(flag):
        if flag is flags[0]:
            translation.activate("de")
        languages.put(translation.get_language())

    with ExitStack() as stack:
        for subscription in on_flag_change(handle, flags):
            stack.enter_context(subscription)
        for flag in flags:
            flag.set(True)
            assert languages.get(timeout=PATIENCE) == "de"


def test_lone_callback_keeps_it_beside_a_scheduler():
    languages = queue.SimpleQueue()
    has_run = threading.Event()
    orders = Counter("orders")
    schedule(every=3600, name="report")(has_run.set)
    with orders.on_change(activating_once(languages)), ExitStack() as stack:
        orders.increment()
        assert languages.get(timeout=PATIENCE) == "de"
        start_schedules()
        stack.callback(stop_schedules)
        call_command("dref", "schedules", "--run", "report", stdout=io.StringIO())
        assert has_run.wait(PATIENCE)
        orders.increment()
        assert languages.get(timeout=PATIENCE) == "de"


def test_on_lost_keeps_what_its_election_has_activated():
    languages = queue.SimpleQueue()
    election = Election(
        "importer",
        on_elected=lambda _: translation.activate("de"),
        on_lost=lambda: languages.put(translation.get_language()),
    )
    with suppress(LockLost), election.lead():
        break_lock("importer", kind="election")
        get_backend().on_doubt()  # renews now
        language = languages.get(timeout=PATIENCE)
    assert language == "de"


def test_consumer_keeps_what_it_activates_once():
    languages = queue.SimpleQueue()
    orders = Log("orders", keep=10)
    orders.consumer("mail")(activating_once(languages))
    orders.append(1)
    orders.append(2)
    call_command("dref", "consume", "--drain", stdout=io.StringIO())
    assert [languages.get_nowait(), languages.get_nowait()] == ["de", "de"]
