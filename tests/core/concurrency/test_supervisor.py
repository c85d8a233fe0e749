"""Background work that fails is logged, shown by the health check, and started again."""

import asyncio
from unittest.mock import Mock

import pytest
from django.test import RequestFactory

from dref_django import Counter
from dref_django.core.concurrency import supervisor
from dref_django.core.concurrency.backoff import Backoff
from dref_django.core.concurrency.supervisor import Supervisor, failures
from dref_django.core.concurrency.waker import Waker
from dref_django.exceptions import Unavailable
from dref_django.monitoring import health
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.scripted import ScriptedBackend, ScriptedFeed


def on_a_thread(supervising, work):
    supervising.run(work)


def as_a_task(supervising, work):
    async def awork():
        work()

    asyncio.run(supervising.arun(awork))


@pytest.mark.parametrize("run", [on_a_thread, as_a_task])
@pytest.mark.parametrize("error", [TimeoutError, asyncio.CancelledError])
def test_work_is_started_again_and_shown_until_it_ends(run, error, caplog):
    shown = []

    def work():
        shown.append(failures("mine") + failures("other"))
        if len(shown) < 3:
            raise error

    run(Supervisor("sweeping", "mine", backoff=Backoff(0, 0)), work)
    again = f"and will be restarted: {error.__name__}"
    assert shown == [(), (f"sweeping failed once {again}",), (f"sweeping failed 2 times {again}",)]
    assert failures("mine") == ()
    assert [record.exc_info[0] for record in caplog.records if "sweeping" in record.message] == [error]


def test_stopped_work_is_not_started_again():
    stopping, work = Waker(), Mock(side_effect=SystemExit)
    stopping.set()
    Supervisor("sweeping").run(work, stopping)
    assert work.call_count == 1


def test_cancelled_task_ends():
    async def cancel():
        task = asyncio.create_task(Supervisor("sweeping").arun(asyncio.Event().wait))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        return task.cancelled()

    assert asyncio.run(cancel())


def test_pauses_grow_and_a_quiet_minute_ends_the_failure(monkeypatch):
    monkeypatch.setattr(supervisor, "clock", clock := Mock(return_value=0))
    supervising = Supervisor("sweeping", "mine", backoff=Backoff(1, 100))
    assert [supervising.failed(ValueError()) for _ in range(5)][-1] >= 8
    clock.return_value = supervisor.STABLE + 1
    assert failures("mine") == ()
    assert supervising.failed(ValueError()) <= 1
    supervising.recovered()
    assert failures("mine") == ()


def test_listener_that_fails_listens_again_and_health_says_so(monkeypatch):
    errors, run = [KeyError("a defect")], ScriptedFeed.run

    async def fail_once(feed):
        if errors:
            raise errors.pop()
        await run(feed)

    monkeypatch.setattr(ScriptedFeed, "run", fail_once)
    with installed(ScriptedBackend()):
        visits = Counter("visits")
        with visits.changes() as changes:
            assert next(changes).value == 0
            visits.increment()
            assert next(changes).value == 1
        wait_until(lambda: health.check().state is health.State.DEGRADED, "the listener to catch up", PATIENCE)
        assert health.check().reasons == (
            "listening for changes failed once and will be restarted: KeyError: 'a defect'",
        )
        request = RequestFactory().get("/")
        assert health.HealthView.as_view()(request).status_code == 200
        assert health.HealthView.as_view(degraded_status=500)(request).status_code == 500
    wait_until(lambda: not failures("default"), "the failure to end with its backend", PATIENCE)


def test_work_that_the_exit_interrupts_ends_without_an_error(monkeypatch, caplog):
    stopping = Waker()

    def work():
        stopping.set()
        raise Unavailable("the process is exiting")

    monkeypatch.setattr("dref_django.core.process.lifecycle.is_exiting", lambda: True)
    Supervisor("waiting for a lock").run(work, stopping)
    assert not caplog.records
