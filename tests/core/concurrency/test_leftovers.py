"""A job inherits nothing that another has activated. tests/ecosystem/test_leftover_tenants.py tries tenants."""

import io
import queue

import pytest
from django.core.management import call_command
from django.db import connection
from django.urls import get_urlconf, set_urlconf
from django.utils import timezone, translation

from dref_django import Counter, Log
from tests.support.own_logs import empty_store, own_logs  # noqa: F401
from tests.support.patience import PATIENCE
from tests.support.successive_jobs import KINDS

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


def test_consumer_keeps_what_it_activates_once():
    languages = queue.SimpleQueue()
    orders = Log("orders", keep=10)
    orders.consumer("mail")(activating_once(languages))
    orders.append(1)
    orders.append(2)
    call_command("dref", "consume", "--drain", stdout=io.StringIO())
    assert [languages.get_nowait(), languages.get_nowait()] == ["de", "de"]
