"""READY, LATE, STALE and DOWN, with reasons for those who may know them."""

import json
import threading
from datetime import UTC, datetime
from typing import Any

import pytest
from django.contrib.auth.models import AnonymousUser, Permission, User
from django.http.response import HttpResponseBase
from django.test import RequestFactory, override_settings

from dref_django import Counter, DRef, schedule
from dref_django.backends import Backend
from dref_django.core.names import grouped
from dref_django.monitoring import health
from dref_django.monitoring.health import HealthView, State
from dref_django.refs.base import undeclared
from dref_django.schedules import records
from dref_django.schedules.declared import Schedule
from dref_django.schedules.scheduler import Scheduler
from dref_django.schedules.states import GROUP, KnownState, adopt_all
from dref_django.streams.hub import get_hub
from tests.settings import NOWHERE_REDIS
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

NOWHERE = {"BACKEND": "redis", "TIMEOUT": 0.3, "OPTIONS": {"URL": NOWHERE_REDIS}}


def asked(user: Any = None, **options: Any) -> HttpResponseBase:
    request = RequestFactory().get("/health/")
    request.user = user or AnonymousUser()
    return HealthView.as_view(**options)(request)


def body(answer: Any) -> Any:
    return json.loads(answer.content)


class TestReady:
    def test_back_end_that_answers(self, any_backend: Backend) -> None:
        found = health.check()
        assert (found.state, found.reasons) == (State.READY, ())
        assert found.latency is not None
        answer = asked()
        assert answer.status_code == 200
        assert body(answer) == {"state": "READY", "backends": {"default": "READY"}}
        assert answer.headers["Cache-Control"] == "no-store"


class TestStale:
    def test_listener_that_is_away(self, any_backend: Backend) -> None:
        visits = Counter("visits")
        visits.set(1)
        visits.peek()
        hub = get_hub(any_backend)
        wait_until(lambda: health.check().state is State.READY, "the listener", PATIENCE)
        hub.start().call_soon_threadsafe(hub.down, "somebody cut the cable")
        wait_until(lambda: hub.trouble != "", "the loss to be noticed", PATIENCE)
        found = health.check()
        assert found.state is State.STALE
        assert "somebody cut the cable" in found.reasons[0]
        assert asked().status_code == 200
        assert asked(stale_status=503).status_code == 503


class TestDown:
    @override_settings(DREF_BACKEND=NOWHERE)
    def test_server_that_is_away(self) -> None:
        answer = asked()
        assert answer.status_code == 503
        assert body(answer) == {"state": "DOWN", "backends": {"default": "DOWN"}}

    @pytest.mark.django_db
    @override_settings(DREF_BACKEND=NOWHERE)
    def test_reasons_only_for_those_who_may_know(self) -> None:
        user = User.objects.create_user("viewer")
        assert body(asked(user))["backends"] == {"default": "DOWN"}
        user.user_permissions.add(Permission.objects.get(codename="view_ref"))
        told = body(asked(User.objects.get()))["backends"]["default"]
        assert told["backend"] == "redis"
        assert "cannot be reached" in told["reasons"][0]
        assert body(asked(details=True))["backends"]["default"]["reasons"] == told["reasons"]

    @override_settings(DREF_BACKEND="nonsense")
    def test_settings_that_make_no_sense(self) -> None:
        assert health.check_all()[0].state is State.DOWN
        assert asked().status_code == 503


def test_worst_of_several_counts() -> None:
    kinds = [health.Health("a", "", state, (), None) for state in State]
    assert health.worst(kinds) is State.DOWN
    assert health.worst(kinds[:4]) is State.STALE
    assert health.worst(kinds[:3]) is State.LATE
    assert health.worst(kinds[:2]) is State.DEGRADED
    assert health.worst([]) is State.READY


@pytest.mark.usefixtures("own_schedules")
class TestLate:
    def test_schedules_that_no_host_starts(self, served_backend: Backend) -> None:
        assert health.check().state is State.READY
        schedule(every=3600, name="billing")(print)
        found = health.check()
        assert (found.state, len(found.reasons)) == (State.LATE, 1)
        assert "no host runs" in found.reasons[0]
        assert asked().status_code == 200
        assert asked(late_status=503).status_code == 503
        records.pause("billing", "ann")
        assert health.check().state is State.READY

    @pytest.mark.trial
    def test_occurrence_that_was_not_started_within_its_grace(self, any_backend: Backend) -> None:
        """A scheduler runs, but its only thread is busy."""
        running, release = threading.Event(), threading.Event()

        @schedule(every=1, name="busy")
        def busy() -> None:
            running.set()
            release.wait(PATIENCE)

        scheduler = Scheduler("default", threads=1)
        thread = threading.Thread(target=scheduler.run)
        thread.start()
        try:
            assert running.wait(PATIENCE)
            wait_until(lambda: health.check().state is State.READY, "the scheduler's listener", PATIENCE)
            adopt_all([KnownState(Schedule("billing", print, every=1))], datetime.now(UTC))
            schedule(every=1, grace=0.5, name="billing")(print)
            wait_until(lambda: health.check().state is State.LATE, "the delay to be noticed", PATIENCE)
            assert health.check().reasons == ("billing should have been started",)
        finally:
            scheduler.stop()
            release.set()
            thread.join()

    def test_state_of_another_release_takes_no_process_out_of_service(self, any_backend: Backend) -> None:
        schedule(every=3600, name="billing")(print)
        undeclared(DRef[str](None, "", type=str), grouped("billing", GROUP)).set("unreadable")
        assert "not known whether schedules are started" in health.check().reasons[0]
        assert asked().status_code == 200

    def test_schedule_that_nobody_can_read_takes_no_process_out_of_service(self, any_backend: Backend) -> None:
        schedule("a b c d e", name="billing")(print)
        adopt_all([KnownState(Schedule("billing", print, every=1))], datetime.now(UTC))
        assert "is not a valid cron expression" in health.check().reasons[0]
        assert asked().status_code == 200
