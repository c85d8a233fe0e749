"""Logs and their consumers, series, limits and schedules."""

from datetime import timedelta

import pytest
from django.utils import timezone

from dref_django import Limit, Log, OutcomeUnknown, Series, schedule
from dref_django.core.commands import Scan
from dref_django.logs import rotation, writing
from dref_django.logs.consumers import operations
from dref_django.logs.consumers.checkpoints import stored_names
from dref_django.logs.consumers.testing import consume
from dref_django.logs.pages import filed_prefix
from dref_django.schedules import records, undeclared
from dref_django.schedules.rules import ScheduleState
from dref_django.schedules.states import stored_under
from tests.faults.sweep.exceptions import BUFFER, CLEAN_UP, FLUSH, IN_PART
from tests.faults.sweep.states import log_state, schedule_state
from tests.support.patience import FOR_EVER

PAGE = "x" * 40_000
"""An event that fills a page."""


def fill(log, count):
    for _ in range(count):
        log.append(PAGE)


def count_stored(backend, prefix=""):
    return len(backend.execute([Scan(prefix, limit=1000)])[0].page)


@pytest.mark.parametrize("ttl", [None, FOR_EVER])
@pytest.mark.parametrize(
    ("pages", "event"), [(0, "first"), (1, "small"), (3, PAGE)], ids=["first", "small", "rotating"]
)
def test_append(sweep, call, pages, event, ttl):
    log = Log("events", keep=2, ttl=ttl)
    sweep(lambda: call(log, "append", event).number, lambda: log.info().last.number, lambda: fill(log, pages))


def test_append_by_a_writer_without_the_ttl(sweep, call):
    log = Log("events")
    sweep(lambda: call(log, "append", "new").number, log_state(log), lambda: Log("events", ttl=FOR_EVER).append("old"))


def test_clear(sweep, call):
    log = Log("events")
    sweep(lambda: call(log, "clear"), lambda: log.info().count, lambda: fill(log, 3))


@pytest.mark.parametrize("method", ["clear", "trim", "delete"])
def test_removing_more_pages_than_one_request_can(sweep, call, method, monkeypatch):
    monkeypatch.setattr(rotation, "MOST_REMOVED", 2)
    monkeypatch.setattr(writing, "MOST_REMOVED", 2)
    log = Log("events", keep=1)
    sweep(
        lambda: call(log, method),
        lambda: (log.info().count, count_stored(sweep.backend, filed_prefix("events"))),
        lambda: fill(Log("events", keep=100), 7),
        allowed=IN_PART,
    )


class TestConsumers:
    @pytest.fixture
    def log(self):
        log = Log("events")
        log.consumer("mail")(int)
        return log

    def fail_once(self, log):
        log.append("not a number")
        consume(log, raise_errors=False)

    def set_aside(self, log):
        self.fail_once(log)
        operations.skip(log, "mail")

    def state(self, log):
        checkpoint = operations._stored(log, "mail").read()
        return checkpoint.position.number, len(checkpoint.aside), len(checkpoint.asked), checkpoint.accepts_gap

    def test_skip(self, sweep, log):
        sweep(lambda: operations.skip(log, "mail"), lambda: self.state(log), lambda: self.fail_once(log))

    def test_seek(self, sweep, log):
        sweep(lambda: operations.seek(log, "mail", "newest"), lambda: self.state(log), lambda: self.fail_once(log))

    @pytest.mark.parametrize("action", [operations.retry, operations.discard])
    def test_dead_letters(self, sweep, log, action):
        sweep(lambda: action(log, "mail"), lambda: self.state(log), lambda: self.set_aside(log))

    def test_accept_gap(self, sweep, log):
        def miss_an_event():
            self.set_aside(log)
            log.append("missed")
            log.clear()

        sweep(lambda: operations.accept_gap(log, "mail"), lambda: self.state(log), miss_an_event)

    def test_forget(self, sweep):
        log = Log("abandoned")

        def leave_a_consumer():
            operations.Stored(log, ["mail"]).write(operations.Checkpoint(log.append(1), "aside"))
            Log("aside").append("discarded")

        sweep(
            lambda: operations.forget(log, "mail"),
            lambda: (stored_names(log), Log("aside").info().count),
            leave_a_consumer,
            allowed=CLEAN_UP,
        )


def test_flush_series(sweep, call):
    series = Series("revenue", flush_interval=FOR_EVER)
    sweep(lambda: call(series, "flush"), lambda: series.total("1h"), series.add, allowed=FLUSH)


def test_delete_series(sweep, call):
    series = Series("revenue", flush_interval=FOR_EVER)

    def prepare():
        series.add()
        series.flush()

    sweep(lambda: call(series, "delete"), lambda: series.total("1h"), prepare)


def test_delete_buffered_numbers(sweep, call):
    series = Series("revenue", flush_interval=FOR_EVER)

    def total():
        series.flush()
        return series.total("1h")

    sweep(lambda: call(series, "delete"), total, series.add, allowed=BUFFER)


def test_delete_large_series(sweep, call):
    series = Series("revenue", keep={"1m": "30d"}, flush_interval=FOR_EVER)
    now = timezone.now()

    def prepare():
        for hours in range(260):
            series.add(at=now - timedelta(hours=hours))
        series.flush()

    sweep(lambda: call(series, "delete"), lambda: count_stored(sweep.backend), prepare, allowed=IN_PART)


@pytest.mark.parametrize("unavailable", ["raise", "refuse", "allow"])
def test_take(sweep, call, unavailable):
    limit = Limit("api", "5/h", "9/d", unavailable=unavailable)

    def take():
        verdict = call(limit, "take", "ann")
        if verdict.unavailable:
            raise OutcomeUnknown("the verdict says so")
        return bool(verdict)

    sweep(take, lambda: [usage.used for usage in limit.usage("ann")])


def test_wait(sweep):
    limit = Limit("api", "5/h", unavailable="raise")
    sweep(lambda: bool(limit.wait("ann", timeout=0)), lambda: limit.usage("ann")[0].used)


def test_reset_limit(sweep, call):
    limit = Limit("api", "5/h")
    sweep(lambda: call(limit, "reset", "ann"), lambda: limit.usage("ann")[0].used, lambda: limit.take("ann"))


@pytest.mark.usefixtures("own_schedules")
class TestSchedules:
    @pytest.fixture(autouse=True)
    def _declared(self, own_schedules):
        schedule(every=3600, name="report")(lambda: None)

    @pytest.mark.parametrize("action", [records.pause, records.run_now])
    def test_action(self, sweep, action):
        sweep(lambda: action("report", "ann"), schedule_state)

    def test_resume(self, sweep):
        sweep(lambda: records.resume("report", "ann"), schedule_state, lambda: records.pause("report", "ann"))

    def test_change_times(self, sweep):
        sweep(lambda: records.change_times("report", "ann", "@every 2h"), schedule_state)

    def test_reset_times(self, sweep):
        sweep(
            lambda: records.reset_times("report", "ann"),
            schedule_state,
            lambda: records.change_times("report", "ann", "@every 2h"),
        )

    def test_forget(self, sweep):
        sweep(
            lambda: undeclared.forget("gone", "ann", "default"),
            lambda: undeclared.find("default"),
            lambda: stored_under("gone", "default").set(ScheduleState()),
        )
