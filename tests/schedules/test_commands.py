"""`manage.py dref schedules`, `dref schedule`, the system checks, and the page in docs/."""

import signal
from collections.abc import Iterator

import pytest
from django.core import checks

from dref_django import schedule
from dref_django.backends import Backend
from dref_django.schedules.checks import check_schedules
from tests.management.conftest import dref
from tests.support.children import Child
from tests.support.examples import run_examples
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER

HOST = """
import asyncio, threading, time
from django.core.management import call_command

@schedule(every=1, name="slow")
{function} slow():
    say("began")
    {sleep}({seconds})
    say("ended")

@schedule(every=1, name="tick")
async def tick(): ...

call_command("dref", "schedule", "--grace", "{grace}")
say("left")
"""


@pytest.mark.usefixtures("any_backend")
def test_list_pause_resume_and_run() -> None:
    assert dref("schedules").out == "There are no schedules.\n"
    schedule("0 3 * * *", timezone="Europe/Berlin", name="billing")(print)
    assert "At 03:00" in dref("schedules").out
    assert "never ran" in dref("schedules").out
    assert dref("schedules", "--pause", "billing").code == 0
    assert dref("schedules", "--pause", "billing").code == 1
    (record,) = dref("schedules", "--json").records
    assert (record["name"], record["next"], record["last"]) == ("billing", None, None)
    assert record["paused_by"]
    assert dref("schedules", "--run", "billing").code == 0
    assert "A run of billing is queued, requested by" in dref("schedules").err
    assert len(dref("schedules", "--json").records[0]["queued"]) == 1
    assert dref("schedules", "--pause", "billing").code == 0
    assert dref("schedules", "--json").records[0]["queued"] == []
    assert dref("schedules", "--resume", "billing").code == 0
    assert dref("schedules", "--run", "billing").code == 0
    unknown = dref("schedules", "--run", "biling")
    assert (unknown.code, "Did you mean 'billing'?" in unknown.err) == (2, True)


@pytest.fixture
def redis(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with installed(make("redis", request)) as backend:
        yield backend


def test_list_fails_while_no_host_starts_schedules(redis: Backend) -> None:
    schedule(every=60, name="prices")(print)
    found = dref("schedules")
    assert (found.code, "no host runs `manage.py dref schedule`" in found.err) == (1, True)
    dref("schedules", "--pause", "prices")
    found = dref("schedules")
    assert (found.code, found.err) == (0, "")


@pytest.mark.trial
def test_sigterm_lets_functions_end(redis: Backend) -> None:
    with Child(HOST.format(function="def", sleep="time.sleep", seconds=1.5, grace=FOR_EVER), redis) as host:
        host.hears("began")
        host.signal(signal.SIGTERM)
        host.hears("ended")
        host.hears("left")
        assert host.ends() == 0


def test_sigterm_that_another_thread_receives_ends_it_too(redis: Backend) -> None:
    program = """
import signal, threading
from django.core.management import call_command

@schedule(every=1, name="strike")
def strike():
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

call_command("dref", "schedule")
say("left")
"""
    with Child(program, redis) as host:
        host.hears("left")
        assert host.ends() == 0


@pytest.mark.parametrize(("function", "sleep"), [("def", "time.sleep"), ("async def", "await asyncio.sleep")])
def test_sigterm_does_not_wait_for_ever(redis: Backend, function: str, sleep: str) -> None:
    with Child(HOST.format(function=function, sleep=sleep, seconds=1000, grace=0.5), redis) as host:
        host.hears("began")
        host.signal(signal.SIGTERM)
        host.hears("left")
        assert host.ends() == 0


@pytest.mark.trial
def test_worker_that_ends_starts_nothing_while_a_request_goes_on(redis: Backend) -> None:
    program = """
import time
from concurrent.futures import ThreadPoolExecutor
from dref_django.schedules import records

@schedule(every=1, name="tick")
async def tick():
    say("ran")

def request():
    while records.schedulers("default"):
        time.sleep(0.01)
    say("answered")

start_schedules()
while not records.schedulers("default"):
    time.sleep(0.01)
ThreadPoolExecutor().submit(request)
"""
    with Child(program, redis) as worker:
        worker.hears("answered")
        assert worker.ends() == 0


class TestChecks:
    @pytest.mark.parametrize(
        ("expression", "zone", "found"),
        [
            ("0 3 * * *", "Europe/Berlin", []),
            ("0 3 * *", "UTC", ["dref.E090"]),
            ("0 3 * * *", "Europe/Berln", ["dref.E090"]),
            ("0 0 */16 * mon#2", "UTC", ["dref.E091"]),
        ],
    )
    def test_timetables(self, expression: str, zone: str, found: list[str]) -> None:
        schedule(expression, timezone=zone)(print)
        assert [message.id for message in check_schedules()] == found
        assert [message.id for message in checks.run_checks(tags=["dref"]) if message.id in found] == found

    def test_two_of_one_name(self) -> None:
        schedule(every=5)(print)
        schedule(every=6)(print)
        assert [message.id for message in check_schedules()] == ["dref.E092"]

    def test_wrong_options_are_refused_at_once(self) -> None:
        with pytest.raises(ValueError, match="takes a cron expression"):
            schedule()
        with pytest.raises(ValueError, match="overlap must be one of"):
            schedule(every=5, overlap="never")  # type: ignore[arg-type]
        with pytest.raises(ValueError, match="every must be"):
            schedule(every=0.5)

    @pytest.mark.parametrize("first", [print, 300], ids=["no parentheses", "seconds"])
    def test_first_argument_is_a_cron_expression(self, first: object) -> None:
        with pytest.raises(ValueError, match="takes a cron expression"):
            schedule(first)  # type: ignore[arg-type]


@pytest.mark.parametrize("page", ["guide/schedules.md", "reference/schedules.md"])
def test_examples_of_the_page_run(page: str) -> None:
    assert run_examples(f"docs/{page}")
    assert not check_schedules()
