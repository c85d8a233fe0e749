"""A wait ends by its own `timeout`, not by an outage that is longer than TIMEOUT."""

import asyncio
import threading
from concurrent.futures import Future
from contextlib import contextmanager

import pytest

from dref_django import Counter, Election, Log, Presence, ReadWriteLock, Semaphore, Unavailable, lock, once, watch
from dref_django.locks.inspection import locks
from tests.faults.time_limits import in_time, time_limit
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

GUARDS = {
    "lock": lambda **options: lock("job", ttl=FOR_EVER, **options),
    "election": lambda timeout, **options: Election("job", ttl=FOR_EVER, **options).lead(timeout),
    "semaphore": lambda **options: Semaphore("job", 1, ttl=FOR_EVER, **options),
    "rwlock": lambda **options: ReadWriteLock("job", ttl=FOR_EVER, **options).write(),
}
ANSWERED = set()
"""The waiting threads that the backend has told to go on waiting."""


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(
        "dref_django.locks.leases.lease.until_recheck", lambda *_: ANSWERED.add(threading.get_ident()) or 0.05
    )
    monkeypatch.setattr("dref_django.streams.outages.RETRY", 0.05)


def begin(function, *args):
    outcome = Future()

    def run():
        try:
            outcome.set_result(function(*args))
        except Exception as error:
            outcome.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return outcome


def enter(guard):
    with guard:
        return "entered"


def first_value(stream):
    with stream:
        return next(stream).value


def waiters(alias):
    kinds = ("lock", "election", "semaphore", "rwlock")
    return sum(info.waiters for kind in kinds for info in locks(kind=kind, using=alias))


@contextmanager
def outage(lab, alias, waits=()):
    with time_limit(0.3, alias):
        ANSWERED.clear()
        what = "the requests with the long TIMEOUT to end"
        wait_until(lambda: len(ANSWERED) >= len(waits) or any(wait.done() for wait in waits), what, PATIENCE)
        lab.proxy.refuse()
        lab.proxy.cut()
        yield
    lab.proxy.accept()


def wait_for_failed_requests(waits, caplog):
    def have_all_failed():
        return caplog.text.count("still waiting for") >= len(waits) or any(wait.done() for wait in waits)

    wait_until(have_all_failed, "a request of each wait to fail", PATIENCE)


def test_waiters_outlast_an_outage(lab, caplog):
    with lab.here(proxied=False) as direct, lab.here() as alias:
        guards = [guard(timeout=0, using=direct) for guard in GUARDS.values()]
        handles = [guard.acquire() for guard in guards]
        waits = [begin(enter, guard(timeout=FOR_EVER, using=alias)) for guard in GUARDS.values()]
        wait_until(lambda: waiters(direct) == len(waits), "all to be in their queues", PATIENCE)
        with outage(lab, alias, waits):
            wait_for_failed_requests(waits, caplog)
        for guard, held in zip(guards, handles, strict=True):
            guard.release(held)
        assert [wait.result(PATIENCE) for wait in waits] == ["entered"] * len(waits)


def test_waits_without_a_timeout_may_begin_in_an_outage(lab, caplog):
    async def enter_async(guard):
        async with guard:
            return "entered"

    with lab.here(proxied=False) as direct, lab.here() as alias:
        Counter("shop.visits", using=direct).set(5)
        Log("orders", using=direct).append(5)
        guards = [guard(timeout=None, using=alias) for guard in GUARDS.values()]
        guards += [ReadWriteLock("prices", using=alias).read(timeout=None), once("mail", timeout=None, using=alias)]
        streams = [
            Counter("shop.visits", using=alias).changes(),
            watch("shop.*", using=alias),
            Log("orders", using=alias).follow(),
        ]
        with outage(lab, alias):
            entering = [begin(enter, guard) for guard in guards[:-1]]
            entering.append(begin(guards[-1](lambda: "entered")))
            entering.append(begin(asyncio.run, enter_async(lock("async", timeout=None, using=alias))))
            reading = [begin(first_value, stream) for stream in streams]
            wait_for_failed_requests(entering + reading, caplog)
        assert {wait.result(PATIENCE) for wait in entering} == {"entered"}
        assert {wait.result(PATIENCE) for wait in reading} == {5}


def test_time_that_ends_in_an_outage_raises_unavailable(redis_lab, caplog, monkeypatch):
    now = [0.0]
    for module in ("locks.leases.lease", "streams.outages"):
        monkeypatch.setattr(f"dref_django.{module}.clock", lambda: now[0])
    with redis_lab.here(proxied=False) as direct, redis_lab.here() as alias, lock("job", using=direct):
        wait = begin(enter, lock("job", timeout=40, using=alias))
        wait_until(lambda: waiters(direct), "the waiter to be in the queue", PATIENCE)
        with outage(redis_lab, alias, [wait]):
            wait_for_failed_requests([wait], caplog)
            assert not wait.done()
            now[0] = 40
            assert isinstance(wait.exception(PATIENCE), Unavailable)


def drained_streams(direct, alias):
    """One stream of each kind, with `timeout=0` and nothing left to read."""
    Counter("shop.visits", using=direct).set(5)
    Log("orders", using=direct).append(5)
    streams = [
        Counter("shop.visits", using=alias).changes(timeout=0),
        watch("shop.*", using=alias, timeout=0),
        Log("orders", using=alias).follow(timeout=0),
        Election("job", using=alias).observe(timeout=0),
        Presence("room", using=alias).changes(timeout=0),
    ]
    assert [len(list(stream)) for stream in streams] == [1] * len(streams)
    return streams


def test_stream_whose_time_ends_in_an_outage_raises_unavailable_and_can_go_on(lab, caplog):
    with lab.here(proxied=False) as direct, lab.here() as alias:
        streams = drained_streams(direct, alias)
        with outage(lab, alias):
            wait_until(lambda: "lost its listener" in caplog.text, "the outage to be noticed", PATIENCE)
            for stream in streams:
                with pytest.raises(Unavailable):
                    next(stream, None)
        wait_until(lambda: all(map(ends_quietly, streams)), "the outage to end", PATIENCE)
        for stream in streams:
            stream.close()


def test_stream_whose_time_ends_while_the_server_is_silent_raises_unavailable(lab, monkeypatch):
    """The connections stay open, so the listener notices nothing before its next heartbeats."""

    async def read_all(stream):
        return [item async for item in stream]

    monkeypatch.setattr("dref_django.streams.hub.RECENT", 0)
    with lab.here(proxied=False) as direct, lab.here(heartbeat=FOR_EVER) as alias:
        streams = drained_streams(direct, alias)
        lab.proxy.blackhole()
        with time_limit(0.05, alias):
            for stream in streams:
                with pytest.raises(Unavailable):
                    list(stream)
                with pytest.raises(Unavailable):
                    asyncio.run(read_all(stream))
        lab.proxy.heal()
        for stream in streams:
            stream.close()


def test_quiet_timeouts_share_one_request(redis_lab, monkeypatch):
    monkeypatch.setattr("dref_django.streams.hub.RECENT", FOR_EVER)
    with redis_lab.here(proxied=False) as direct, redis_lab.here(heartbeat=FOR_EVER) as alias:
        changes, *others = drained_streams(direct, alias)
        redis_lab.proxy.blackhole()
        assert list(changes) == []
        redis_lab.proxy.heal()
        for stream in (changes, *others):
            stream.close()


def ends_quietly(stream):
    try:
        list(stream)
    except Unavailable:
        return False
    return True


def test_wait_with_a_timeout_does_not_begin_in_an_outage(redis_lab):
    with redis_lab.here() as alias, outage(redis_lab, alias):
        assert isinstance(in_time(lock("job", timeout=FOR_EVER, using=alias).acquire), Unavailable)
        assert isinstance(in_time(Counter("n", using=alias).changes(timeout=FOR_EVER).__enter__), Unavailable)


def test_update_that_queues_behind_other_writers_does_not_wait_for_the_back_end(redis_lab):
    with redis_lab.here(proxied=False) as direct, redis_lab.here() as alias:
        rival = Counter("n", using=direct)
        with rival.edit():
            update = begin(Counter("n", using=alias).update, lambda _: Counter("n", using=direct).increment())
            wait_until(lambda: any(info.waiters for info in locks(kind="ref", using=direct)), "it to queue", PATIENCE)
            with outage(redis_lab, alias, [update]):
                assert isinstance(update.exception(PATIENCE), Unavailable)


def test_closing_a_stream_ends_its_wait_for_the_back_end(redis_lab, caplog):
    with redis_lab.here() as alias, outage(redis_lab, alias):
        stream = Counter("n", using=alias).changes()
        wait = begin(list, stream)
        wait_for_failed_requests([wait], caplog)
        stream.close()
        assert wait.result(PATIENCE) == []
