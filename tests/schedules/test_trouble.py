"""Runs, skips and stuck runs are seen: in the log, in health, metrics and the shell, and through signals."""

import asyncio
import logging
import threading

import pytest
from celery import Celery
from prometheus_client import CollectorRegistry

from dref_django import schedule
from dref_django.monitoring import health, metrics
from dref_django.schedules import records, reports
from dref_django.schedules.rules import Outcome, Run, ScheduleState, stuck_run
from dref_django.schedules.signals import schedule_finished, schedule_started
from dref_django.testing import ManualClock, isolate
from tests.management.conftest import dref
from tests.schedules.running import schedulers
from tests.schedules.trouble import YEAR, hanging, logged
from tests.schedules.world import MINUTE, START, ScheduleWorld
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


@pytest.fixture
def clock(caplog):
    caplog.set_level(logging.INFO, "dref_django")
    with isolate(clock=(clock := ManualClock())):
        yield clock


def gauge(name):
    registry = CollectorRegistry()
    metrics.Metrics(registry)
    return registry.get_sample_value(f"dref_schedules_{name}", {"alias": "default"})


def test_run_beyond_its_time_limit_is_stuck_everywhere_until_it_ends(clock, caplog):
    with hanging(every=YEAR, time_limit=2):
        clock.advance(1)
        assert (health.check().state, gauge("stuck"), dref("schedules").code) == ("READY", 0, 0)
        clock.advance(2)
        wait_until(lambda: logged(caplog, "stuck"), "the log line", PATIENCE)
        (host,) = (info.host for info in records.schedulers("default"))
        assert (health.check().state, health.check().reasons) == ("LATE", (f"the run of sync on {host} is stuck",))
        assert gauge("stuck") == 1
        listed = dref("schedules")
        assert (listed.code, "STUCK" in listed.out, "is stuck" in listed.err) == (1, True, True)
        assert dref("schedules", "--json").records[0]["stuck"]
        assert "waits for the run" in dref("schedules", "--run", "sync").err
    (line,) = logged(caplog, "stuck")
    assert "in wait_for_the_bank" in line
    assert (health.check().state, gauge("stuck")) == ("READY", 0)


@pytest.mark.parametrize("blocks", [False, True])
def test_log_says_where_an_async_function_is_stuck(clock, caplog, blocks):
    began, end = threading.Event(), threading.Event()

    def wait():
        began.set()
        end.wait(PATIENCE)

    async def ask_the_bank():
        if blocks:
            wait()
        else:
            await asyncio.to_thread(wait)

    @schedule(every=YEAR, name="sync", time_limit=1)
    async def settle():
        await ask_the_bank()

    with schedulers():
        try:
            records.run_now("sync", "ann")
            assert began.wait(PATIENCE)
            clock.advance(2)
            wait_until(lambda: logged(caplog, "stuck"), "the log line", PATIENCE)
        finally:
            end.set()
    (line,) = logged(caplog, "stuck")
    assert line.index("in settle") < line.index("in ask_the_bank")


def test_stuck_run_keeps_web_workers_in_the_load_balancer(clock, rf):
    with hanging(every=YEAR, time_limit=1):
        clock.advance(2)
        assert health.HealthView.as_view()(rf.get("/")).status_code == 200
        assert health.HealthView.as_view(late_status=503)(rf.get("/")).status_code == 503


def test_each_skip_is_logged_and_does_not_hide_the_run(clock, caplog):
    with hanging(every=1):
        for count in (1, 2):
            clock.advance(1)
            wait_until(lambda count=count: len(logged(caplog, "skipped")) == count, "the skip", PATIENCE)
        assert "has not ended" in logged(caplog, "skipped")[0]
        assert records.statuses()[0].last.outcome is Outcome.RUNNING


@pytest.mark.parametrize(
    ("options", "after"),
    [({}, 1.5), ({"overlap": "wait"}, 1.5), ({"time_limit": 600}, 10), ({"overlap": "allow"}, None)],
)
def test_when_a_run_counts_as_stuck(options, after):
    world = ScheduleWorld(grace=30, **options)
    run = world.claim(START + MINUTE)
    assert stuck_run(world.schedule, world.state, run.started + (after or 999) * MINUTE) is None
    if after:
        assert stuck_run(world.schedule, world.state, run.started + (after + 0.01) * MINUTE) == run


def test_failure_is_not_hidden_by_what_it_has_held_up():
    world = ScheduleWorld()
    run = world.claim(START + MINUTE)
    world.claim(START + 2 * MINUTE)
    state = records.rules.finish(world.state, run, START + 2.5 * MINUTE, Outcome.FAILED)
    status = records.ScheduleStatus(world.schedule, state, None, is_late=False)
    assert (status.has_failed, status.last.outcome) == (True, Outcome.FAILED)
    assert not status.is_not_enqueued


def test_later_runs_hide_no_stuck_run_and_are_no_failure_before_they_end():
    runs = tuple(
        Run(START, token, START, each) for token, each in enumerate(map(Outcome, ["running", "ok", "running"]))
    )
    status = records.ScheduleStatus(
        ScheduleWorld().schedule, ScheduleState(runs=runs), None, is_late=False, stuck=runs[0]
    )
    assert (status.has_failed, status.last) == (False, runs[0])


def test_request_and_pause_are_recorded_once_with_who_made_them(clock, caplog):
    schedule(every=YEAR, name="sync")(print)
    assert [records.run_now("sync", actor) for actor in ("ann", "bob")] == [True, False]
    assert logged(caplog, "changed") == ["dref: schedule 'sync' was asked to run by ann"]
    with pytest.raises(ValueError, match="actor must not be empty"):
        records.pause("sync", "")


@pytest.mark.parametrize(
    ("options", "minutes", "ended", "event", "text"),
    [
        ({"overlap": "allow"}, 5, (), "skipped", "in time, nor was any other occurrence before 2026-01-01 00:05:00"),
        ({"overlap": "allow", "missed": "skip", "grace": 5}, 2.5, (), "skipped", "within its grace period of 5 s"),
        ({}, 1.5, ("a",), "lost", "lost with its host web-1. It will not be started again"),
        ({"retry": True}, 1.5, ("a",), "lost", "It will be started again"),
    ],
)
def test_what_is_given_up_is_logged(caplog, options, minutes, ended, event, text):
    world = ScheduleWorld(**options)
    world.claim(START + MINUTE)
    before = world.state
    world.claim(START + minutes * MINUTE, ended=ended, session="b")
    reports.step(world.schedule, before, before)
    reports.step(world.schedule, before, world.state)
    reports.step(world.schedule, world.state, world.state)  # a later step does not repeat it
    (line,) = logged(caplog, event)
    assert text in line


@pytest.mark.parametrize("error", [None, ValueError("no such customer")])
def test_signals_and_log_lines_surround_each_run(clock, caplog, error):
    heard = []

    @schedule(every=YEAR, name="billing")
    def billing():
        heard.append("ran")
        clock.advance(2)
        if error:
            raise error

    def broken_monitor(**_):
        raise OSError("the monitor is down")

    def monitor(signal, name, run, sender, **more):
        heard.append((name, run.attempt, more))

    for signal in (schedule_started, schedule_finished):
        signal.connect(broken_monitor, sender=billing)
        signal.connect(monitor, sender=billing)
    with schedulers():
        records.run_now("billing", "ann")
        wait_until(lambda: len(heard) == 3, "the run", PATIENCE)
    assert heard == [("billing", 1, {}), "ran", ("billing", 1, {"seconds": 2.0, "error": error})]
    assert [len(logged(caplog, event)) for event in ("started", "failed" if error else "finished")] == [1, 1]
    assert records.statuses()[0].has_failed is bool(error)


def test_a_celery_signature_is_a_sender_though_it_cannot_be_hashed(clock):
    heard = []
    app = Celery(set_as_current=False)
    app.conf.task_always_eager = True

    @app.task
    def refresh_prices(currency):
        heard.append(currency)

    def monitor(name, **_):
        heard.append(name)

    prices = schedule(every=YEAR, name="prices")(refresh_prices.s("EUR"))
    for signal in (schedule_started, schedule_finished):
        signal.connect(monitor, sender=prices)
    with schedulers():
        records.run_now("prices", "ann")
        wait_until(lambda: len(heard) == 3, "the run", PATIENCE)
    assert heard == ["prices", "EUR", "prices"]
