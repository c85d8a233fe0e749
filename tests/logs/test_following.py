"""Followers get each event once and in order, whatever happens to notifications."""

import asyncio
import threading
from itertools import islice

import pytest

from dref_django import Log, Unavailable
from dref_django.core import event_loop
from dref_django.logs.following import Follower
from dref_django.logs.log import undeclared
from dref_django.streams.hub import get_hub
from dref_django.testing import isolate
from tests.logs.conftest import GAP, filled, seen
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.scripted import ScriptedBackend, settle


def taken(follower, count):
    return seen(islice(follower, count))


@pytest.fixture
def line():
    with installed(ScriptedBackend()) as backend:
        yield backend


def test_a_follower_gets_the_past_and_then_each_new_event(every_backend):
    log, values = Log("orders"), [f"{number:900}" for number in range(40)]
    after = filled(log, values[:15]).read()[2].position
    writer = threading.Thread(target=filled, args=(log, values[15:]))
    with log.follow(after=after, timeout=PATIENCE) as events:
        writer.start()
        assert taken(events, 37) == values[3:]
        writer.join()
        log.clear()
        assert taken(events, 1) == [GAP]
        log.append("next")
        assert taken(events, 1) == ["next"]


@pytest.mark.usefixtures("line")
def test_it_begins_with_the_oldest_event_with_the_last_ones_or_now():
    log = filled(Log("orders"), range(3))
    with log.follow() as oldest, log.follow(last=1) as last, log.follow(last=0) as now:
        filled(log, [3, 4])
        assert (taken(oldest, 5), taken(last, 3), taken(now, 2)) == ([0, 1, 2, 3, 4], [2, 3, 4], [3, 4])


@pytest.mark.usefixtures("line")
def test_async_code_follows_too():
    async def follow(log):
        async with log.afollow(last=0, timeout=PATIENCE) as events:
            waiting = asyncio.ensure_future(anext(events))
            await log.aappend("a")
            first = await waiting
        return [first, *[event async for event in log.follow(timeout=0)]]

    assert seen(asyncio.run(follow(Log("orders")))) == ["a", "a"]


def test_a_timeout_ends_it_after_all_that_is_there(line):
    log = filled(Log("orders"), range(2500))
    assert seen(log.follow(timeout=0)) == list(range(2500))
    settle()
    assert not get_hub(line).entries


def test_closing_ends_it_from_any_thread(line):
    events, got = Log("orders").follow(), []
    with events:
        reader = threading.Thread(target=lambda: got.extend(events))
        reader.start()
    reader.join(PATIENCE)
    settle()
    assert (reader.is_alive(), got, line.subscribed) == (False, [], [])


def test_it_ends_with_its_isolated_back_end():
    with isolate():
        events = iter(Log("orders").follow(timeout=PATIENCE))
    assert list(events) == []


def test_one_that_keeps_up_sends_no_request(line, monkeypatch):
    log, reads = filled(Log("orders"), [0]), []
    with log.follow(last=0, timeout=PATIENCE) as events:
        monkeypatch.setattr(line, "observers", (lambda batch: event_loop.on_loop() or reads.append(batch),))
        for value in [f"{number:900}" for number in range(30)]:
            log.append(value)
            reads.clear()
            assert (taken(events, 1), reads) == ([value], [])


@pytest.mark.usefixtures("line")
def test_a_slow_one_reads_the_filed_pages_or_gets_a_gap():
    log, values = Log("orders", keep=20), [f"{number:900}" for number in range(60)]
    with log.follow(timeout=PATIENCE) as events:
        filled(log, values[:20])
        settle()
        assert taken(events, 20) == values[:20]
        filled(log, values[20:])
        settle()
        assert taken(events, 21) == [GAP, *values[40:]]


def test_an_outdated_copy_of_the_open_page_proves_no_gap(line):
    log = filled(Log("orders", keep=1), "a")
    with undeclared("orders").follow(timeout=PATIENCE) as events:
        assert taken(events, 1) == ["a"]
        filled(log, "bc")
        settle()
        line.losing = True
        Log("orders", keep=9).trim()  # "b" was only hidden
        assert taken(events, 2) == [*"bc"]


def test_events_whose_notifications_were_lost_come_without_a_gap(line):
    log = Log("orders")
    with log.follow(timeout=PATIENCE) as events:
        line.cut()
        filled(log, "ab")
        line.restore("another server")
        assert taken(events, 2) == [*"ab"]


def test_polling_finds_an_event_that_is_never_announced(line):
    log = Log("orders")
    with Follower(log._cursor(), PATIENCE, poll=0.01) as events:
        line.losing = True
        for value in "ab":
            log.append(value)
            assert taken(events, 1) == [value]


@pytest.mark.usefixtures("line")
def test_a_log_that_is_gone_gives_a_gap_though_no_event_follows():
    log = filled(Log("orders"), "a")
    with log.follow(timeout=PATIENCE) as events:
        assert taken(events, 1) == ["a"]
        log.delete()
        assert taken(events, 1) == [GAP]
        log.append("b")
        assert taken(events, 1) == ["b"]


def test_it_waits_for_a_back_end_that_went_away_before_the_first_event(line, monkeypatch):
    log, failures = Log("orders"), [Unavailable("away")]
    monkeypatch.setattr("dref_django.streams.watchers.RETRY", 0)
    with Follower(log._cursor(), PATIENCE, poll=0.01) as events:
        line.losing, execute = True, line.execute
        log.append("a")

        def failing_once(commands):
            if failures:
                raise failures.pop()
            return execute(commands)

        monkeypatch.setattr(line, "execute", failing_once)
        assert (taken(events, 1), failures) == (["a"], [])
