"""What inspection shows of waiters, and of the locks that have several holders."""

import os
import socket
import threading
from contextlib import ExitStack, contextmanager, suppress

import pytest

from dref_django import Election, LockLost, ReadWriteLock, Semaphore, lock
from dref_django.core.commands import Acquire, Release
from dref_django.locks.inspection import (
    Waiter,
    alock_info,
    alocks,
    break_lock,
    cursor_after,
    lock_info,
    locks,
    scan_locks,
)
from tests.locks.observing import has_no_leases
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.usefixtures("backend")
LONG = int(FOR_EVER * 1e6)
on_memory = pytest.mark.parametrize("kind", ["memory"])


def wait_for(guard):
    with guard:
        pass


def queued(name, kind, count):
    """Returns the lock once so many wait for it, and the first of them has asked for a permit or reader's lease."""
    seen = []

    def is_settled():
        seen.append(lock_info(name, kind=kind))
        return seen[-1].waiters == count and not any(waiter.token for waiter in seen[-1].waiting)

    wait_until(is_settled, f"{count} waiters", PATIENCE)
    return seen[-1]


@contextmanager
def abandoned(guard):
    """Holds the lock, which the block may break."""
    held = guard.acquire()
    try:
        yield held
    finally:
        with suppress(LockLost):
            guard.release(held)


@pytest.mark.usefixtures("only_wake_ups")
def test_waiter_is_described_like_a_holder_and_still_woken(in_thread):
    def wait_under_an_odd_name():
        threading.current_thread().name = "a/b c+d%41, é" + "\N{SNOWMAN}" * 9000
        wait_for(lock("a"))

    with lock("a"):
        first = in_thread(wait_for, lock("a"))
        queued("a", "lock", 1)
        second = in_thread(wait_under_an_odd_name)
        info = queued("a", "lock", 2)
    first.result(PATIENCE), second.result(PATIENCE)
    waiter, odd = info.waiting
    assert (waiter.host, waiter.pid, waiter.mode) == (socket.gethostname(), os.getpid(), "")
    assert (waiter.function, waiter.file, waiter.line) == ("wait_for", __file__, wait_for.__code__.co_firstlineno + 1)
    assert waiter.waiting_for is not None
    assert odd.thread.endswith("\N{SNOWMAN}")
    assert [holder.token for holder in info.holders] == [info.token]
    assert has_no_leases()


@on_memory
def test_waiting_time_counts_from_the_start_of_the_wait(in_thread, clock):
    with lock("a", ttl=FOR_EVER):
        clock.advance(5)
        waiting = in_thread(wait_for, lock("a"))
        info = queued("a", "lock", 1)
    waiting.result(PATIENCE)
    assert (info.waiting[0].since - info.since).total_seconds() == pytest.approx(5)


@on_memory
def test_candidate_of_an_election_is_described(in_thread):
    with Election("boss").lead():
        waiting = in_thread(wait_for, Election("boss").lead())
        info = queued("boss", "election", 1)
    waiting.result(PATIENCE)
    assert info.waiting[0].pid == os.getpid()


@on_memory
@pytest.mark.parametrize("owner", ["old/0123456789ab", "node/a+b", "x/1+99999999999999999999+h+1+t+f+f+1+"])
def test_waiter_of_another_release_is_unknown(backend, owner):
    with lock("a"):
        backend.execute([Acquire("lock:a", owner, LONG, LONG)])
        assert lock_info("a").waiting == (Waiter(),)


def test_semaphore_is_one_entry_whose_waiter_is_no_holder(in_thread):
    pdf = Semaphore("pdf", permits=2)
    with abandoned(pdf) as older, abandoned(pdf) as newer:
        waiting = [in_thread(wait_for, pdf) for _ in range(2)]
        info = queued("pdf", "semaphore", 2)
        assert [each.name for each in locks(kind="")] == ["pdf"]
        assert [holder.token for holder in info.holders] == [older.token, newer.token]
        assert [waiter.function for waiter in info.waiting] == ["wait_for"] * 2
        assert (info.held, info.token, info.function[:14]) == (True, older.token, "test_semaphore")

        with pytest.raises(ValueError, match=f"2 holders.*{older.token}, {newer.token}"):
            break_lock("pdf", kind="semaphore")
        assert break_lock("pdf", kind="semaphore", token=newer.token)
        for each in waiting:
            each.result(PATIENCE)
        assert [holder.token for holder in lock_info("pdf", kind="semaphore").holders] == [older.token]
    assert has_no_leases()


def test_writer_is_a_waiter_until_the_readers_have_left(in_thread):
    catalog = ReadWriteLock("catalog")
    with abandoned(catalog.read()):
        writer = in_thread(wait_for, catalog.write())
        queued("catalog", "rwlock", 1)
        reader = in_thread(wait_for, catalog.read())
        info = queued("catalog", "rwlock", 2)
        assert [(holder.mode, holder.function[:11]) for holder in info.holders] == [("read", "test_writer")]
        assert [(each.mode, each.function) for each in info.waiting] == [("write", "wait_for"), ("read", "wait_for")]
        assert break_lock("catalog", kind="rwlock")
        writer.result(PATIENCE), reader.result(PATIENCE)
    with catalog.write():
        assert [holder.mode for holder in lock_info("catalog", kind="rwlock").holders] == ["write"]


@on_memory
def test_reader_that_finds_the_gate_closed_is_no_holder(backend, clock):
    with ReadWriteLock("catalog").write():
        clock.advance(1)
        backend.execute([Acquire("rwlock:catalog\x1fother/0", "other/1", LONG)])
        info = lock_info("catalog", kind="rwlock")
    assert ([holder.mode for holder in info.holders], info.waiters) == (["write"], 0)


@on_memory
def test_holders_with_one_token_are_broken_by_name(clock):
    pdf = Semaphore("pdf", permits=2)
    with abandoned(pdf), abandoned(pdf):
        one, other = lock_info("pdf", kind="semaphore").holders
        with pytest.raises(ValueError, match="2 holders with the token"):
            break_lock("pdf", kind="semaphore", token=one.token)
        assert break_lock(one.name, kind="semaphore", token=one.token)
        assert lock_info("pdf", kind="semaphore").holders == (other,)


@on_memory
def test_dead_first_waiter_of_a_semaphore_can_be_removed(backend):
    backend.execute([Acquire("semaphore:pdf", "dead/1", LONG, 0, '{"host": "web-2", "pid": 7}')])
    info = lock_info("pdf", kind="semaphore")
    (waiter,) = info.waiting
    assert (info.held, info.holders, waiter.host, waiter.pid) == (False, (), "web-2", 7)
    assert break_lock("pdf", kind="semaphore", token=waiter.token)
    wait_for(Semaphore("pdf", permits=1))


@on_memory
def test_permit_that_at_least_keeps_has_no_holder_and_can_be_freed(clock):
    wait_for(Semaphore("pdf", permits=1, at_least=30))
    info = lock_info("pdf", kind="semaphore")
    assert (info.name, info.held, info.left) == ("pdf", False, 30)
    assert break_lock("pdf", kind="semaphore")
    assert has_no_leases()


@on_memory
async def test_async_twins():
    pdf = Semaphore("pdf", permits=2)
    held = [await pdf.aacquire(), await pdf.aacquire()]
    assert [len(info.holders) async for info in alocks(kind="semaphore")] == [2]
    assert len((await alock_info("pdf", kind="semaphore")).holders) == 2
    for each in held:
        await pdf.arelease(each)


def test_no_page_ends_among_the_holders_of_one_lock(monkeypatch):
    monkeypatch.setattr("dref_django.locks.inspection.PAGE", 2)
    names = ["a", "a b", "b"]
    with ExitStack() as held:
        for name in names * 3:
            held.enter_context(Semaphore(name, permits=3))
        found, after = scan_locks("", 2, kind="semaphore", using="default")
        while after:
            page, after = scan_locks(after, 2, kind="semaphore", using="default")
            found += page
        for listed in (found, locks(kind="semaphore")):
            assert [(info.name, len(info.holders)) for info in listed] == [(name, 3) for name in names]
        assert scan_locks(cursor_after(found[0]), 50, kind="semaphore", using="default")[0][0].name == "a b"


@on_memory
def test_markers_of_the_deadlock_check_are_not_listed(backend):
    backend.execute([Acquire("waits:lock:a", "other/1", LONG)])
    assert list(locks(kind="")) == []
    backend.execute([Release("waits:lock:a", "other/1")])
