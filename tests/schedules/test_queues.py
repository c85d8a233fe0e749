"""Queues that are away, or that have not finished the task before."""

from functools import partial

import pytest
from celery import chord, group
from django.db import connection, connections

from dref_django import schedule
from dref_django.monitoring import health
from dref_django.schedules import records, running, tasks
from dref_django.schedules.checks import check_schedules
from dref_django.schedules.rules import Outcome
from dref_django.testing import ManualClock, isolate
from tests.schedules.queues import celery_task, has_adopted, outcomes, until
from tests.schedules.running import schedulers
from tests.schedules.trouble import YEAR, logged


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    monkeypatch.setattr(running, "FIRST_PAUSE", 0.01)
    monkeypatch.setattr(running, "LONGEST_PAUSE", 0.01)
    with isolate(clock=(clock := ManualClock())):
        yield clock


class Task:
    """Its queue raises `error`, while that is set."""

    def __init__(self, error):
        self.error, self.tried, self.enqueued = error, 0, []

    def delay(self):
        self.tried += 1
        if (error := self.error) is not None:
            raise error
        self.enqueued.append(running.current_run().planned)


class TestOutage:
    def test_task_is_tried_again_and_later_ones_are_not_lost(self, clock):
        task = schedule(every=1, missed="all", name="mail")(Task(ConnectionRefusedError()))
        with schedulers():
            until(has_adopted)
            clock.advance(1)
            until(lambda: task.tried > 1)
            clock.advance(2)
            task.error = None
            until(lambda: outcomes() == [Outcome.OK] * 3)
        assert len(set(task.enqueued)) == len(task.enqueued) == 3

    def test_after_its_grace_it_has_failed_and_health_says_so(self, clock):
        task = schedule(every=YEAR, grace=2, name="mail")(Task(OSError("no broker")))
        with schedulers():
            records.run_now("mail", "ann")
            until(lambda: task.tried > 1)
            clock.advance(3)
            until(lambda: outcomes() == [Outcome.FAILED])
            assert health.check().reasons == ("the task of mail could not be enqueued",)
            task.error = None
            records.run_now("mail", "ann")
            until(lambda: health.check().state == "READY" and task.enqueued)

    def test_scheduler_that_stops_leaves_it_to_the_next(self):
        task = schedule(every=YEAR, name="mail")(Task(ConnectionRefusedError()))
        with schedulers():
            records.run_now("mail", "ann")
            until(lambda: task.tried)
        task.error = None
        with schedulers():
            until(lambda: outcomes() == [Outcome.OK])
        assert len(task.enqueued) == 1

    @pytest.mark.parametrize(
        ("cause", "retry", "is_tried_again"),
        [(ConnectionRefusedError(), False, True), (TimeoutError(), False, False), (TimeoutError(), True, True)],
    )
    def test_task_that_the_queue_may_have_is_sent_again_only_with_retry(self, cause, retry, is_tried_again):
        error = RuntimeError("the queue's own error")
        error.__context__ = cause
        assert tasks.Attempt(Task(error)).may_be_retried(error, may_double=retry) is is_tried_again

    def test_error_of_celery_is_tried_again_unless_the_task_may_have_run(self, mail):
        error = RuntimeError("the queue's own error")
        error.__cause__ = TimeoutError()
        assert not tasks.Attempt(mail).may_be_retried(error, may_double=False)
        error.__cause__.__context__ = ConnectionRefusedError()
        assert tasks.Attempt(mail).may_be_retried(error, may_double=False)
        mail.app.conf.task_always_eager = True
        assert not tasks.Attempt(mail).may_be_retried(error, may_double=True)

    def test_wrapper_that_the_project_adds_on_connecting_stays(self, monkeypatch):
        monkeypatch.setattr(connections["default"], "execute_wrappers", [])
        with tasks.Attempt(Task(None)).watching_queries():
            connection.execute_wrappers.append(print)
        assert connection.execute_wrappers == [print]

    def test_mistake_fails_at_once(self):
        task = schedule(every=YEAR, retry=True, name="mail")(Task(TypeError("an argument is missing")))
        with schedulers():
            records.run_now("mail", "ann")
            until(lambda: outcomes() == [Outcome.FAILED])
        assert task.tried == 1


@pytest.fixture
def mail():
    return celery_task(backend="cache+memory://")


CANVASES = {
    "task": lambda mail: mail,
    "signature": lambda mail: mail.s(),
    "chain": lambda mail: mail.s() | mail.s(),
    "group": lambda mail: group(mail.s(), mail.s()),
    "chord": lambda mail: chord([mail.s(), mail.s()], mail.s()),
    "nested": lambda mail: mail.s() | group(mail.s(), mail.s()) | mail.s(),
}


@pytest.mark.parametrize("kind", CANVASES)
def test_each_run_has_task_ids_of_its_own(mail, kind):
    job, sent = CANVASES[kind](mail), []
    for _ in range(3):
        result = tasks.enqueue(job)
        while result is not None:
            sent += tasks.ids_of(result)
            result = result.parent
    assert len(set(sent)) == len(sent) >= 3


def test_group_is_followed_by_the_ids_of_its_tasks(mail):
    result = tasks.enqueue(CANVASES["group"](mail))
    assert tasks.ids_of(result) == tuple(each.id for each in result.results)


class TestOverlap:
    def tick(self, clock, *expected):
        until(has_adopted)
        clock.advance(1)
        until(lambda: outcomes() == list(expected))

    def end_tasks(self, mail):
        for each in records.statuses()[0].state.queued.ids:
            mail.backend.mark_as_done(each, None)

    @pytest.mark.parametrize("kind", ["task", "chain", "group"])
    def test_skip_leaves_out_occurrences_until_the_task_has_ended(self, clock, mail, kind, caplog):
        schedule(every=1, overlap="skip", name="mail")(CANVASES[kind](mail))
        assert not check_schedules()
        with schedulers():
            self.tick(clock, "ok")
            self.tick(clock, "ok", "overlapped")
            self.end_tasks(mail)
            self.tick(clock, "ok", "overlapped", "ok")
        assert "the previous task has not ended" in logged(caplog, "skipped")[0]

    def test_wait_enqueues_when_the_task_has_ended(self, clock, mail):
        schedule(every=1, overlap="wait", name="mail")(mail)
        with schedulers():
            self.tick(clock, "ok")
            self.tick(clock, "ok", "running")
            self.end_tasks(mail)
            until(lambda: outcomes() == ["ok", "ok"])

    def test_task_that_the_queue_has_lost_holds_nothing_up_beyond_the_time_limit(self, clock, mail, caplog):
        schedule(every=1, overlap="skip", time_limit=1.5, name="mail")(mail)
        with schedulers():
            self.tick(clock, "ok")
            self.tick(clock, "ok", "overlapped")
            self.tick(clock, "ok", "overlapped", "ok")
        assert "has not ended in 1.5 s" in logged(caplog, "stuck")[0]

    def test_task_whose_result_is_ignored_is_reported(self, mail):
        schedule(every=1, overlap="skip", name="mail")(mail.s().set(ignore_result=True))
        assert [message.id for message in check_schedules()] == ["dref.W093"]

    def test_without_the_option_every_occurrence_is_enqueued(self, clock, mail):
        schedule(every=1, name="mail")(mail)
        with schedulers():
            self.tick(clock, "ok")
            self.tick(clock, "ok", "ok")

    @pytest.mark.parametrize("make", [celery_task, partial(celery_task, backend="rpc://"), partial(Task, None)])
    def test_queue_that_cannot_tell_is_reported(self, make):
        schedule(every=1, name="quiet")(make())
        schedule(every=1, overlap="skip", name="mail")(make())
        (message,) = check_schedules()
        assert (message.id, "'mail'" in message.msg) == ("dref.W093", True)
