"""Leases are kept by one thread, in one batch, whatever else the process does; a release is the end of it."""

import asyncio
import contextlib
import ctypes
import gc
import itertools
import queue
import shlex
import shutil
import time
from unittest import mock

import pytest
import redis

from dref_django import LockTimeout, Unavailable, lock
from dref_django.backends import Backend
from dref_django.core.commands import Release, Renew
from dref_django.locks.handle import LockHandle
from dref_django.locks.inspection import break_lock, lock_info
from dref_django.locks.leases.renewal import BATCH, renewer_of
from tests.locks.renewing import renew_often, until_renewed
from tests.locks.scripted import ScriptedLockBackend
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import HasUrl
from tests.support.shared_clock import SharedClock


@pytest.fixture(autouse=True)
def _no_timers_but_the_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    """A renewal that timed out is repeated though the clock stands, and the thread never wakes by chance."""
    monkeypatch.setattr("dref_django.locks.leases.renewal.RETRY", 0)
    monkeypatch.setattr("dref_django.locks.leases.renewal.IDLE", FOR_EVER)


def pass_half_leases(count: int, held: LockHandle, clock: SharedClock, *, busy: bool = False) -> None:
    """Blocks this thread, asleep or `busy`, until the renewal thread has noticed each of them."""
    for _ in range(count):
        before, limit = held.deadline(), time.monotonic() + PATIENCE
        clock.advance(held.ttl / 2, announce=False)
        while held.deadline() == before:
            assert time.monotonic() < limit, "it was not renewed"
            if not busy:
                time.sleep(0.01)


@pytest.mark.usefixtures("backend")
class TestKept:
    def test_lock_outlives_its_lease_while_the_block_runs(self, clock: SharedClock) -> None:
        with lock("a", ttl=1) as held:
            pass_half_leases(3, held, clock)
            held.check()
            with pytest.raises(LockTimeout):
                lock("a", timeout=0).acquire()

    async def test_blocked_event_loop_keeps_its_lock_for_three_leases(
        self, clock: SharedClock, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        renew_often(monkeypatch, ttl=1)
        async with lock("a", ttl=1) as held:
            pass_half_leases(6, held, clock)
            held.check()
            await asyncio.sleep(0)
        await lock("a", timeout=0).aacquire()

    def test_busy_python_code_keeps_its_lock(self, clock: SharedClock, monkeypatch: pytest.MonkeyPatch) -> None:
        renew_often(monkeypatch, ttl=1)
        with lock("a", ttl=1) as held:
            pass_half_leases(3, held, clock, busy=True)
            held.check()


def test_thread_sleeps_for_a_third_of_the_lease(
    scripted: ScriptedLockBackend, clock: SharedClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = mock.Mock(wraps=queue.SimpleQueue())
    monkeypatch.setattr("dref_django.locks.leases.renewal.job_queue", lambda: calls)
    with lock("a", ttl=300):
        wait_until(lambda: calls.get.call_args == mock.call(timeout=100), "the thread to sleep", PATIENCE)
        clock.advance(100)
        clock.advance(40)
        wait_until(lambda: calls.get.call_args == mock.call(timeout=60), "it to sleep after a renewal", PATIENCE)


def hold_the_gil(clock, seconds):
    """Makes one C call that keeps the GIL, during which another process moves the clock."""
    later = SharedClock(shutil.copyfile(clock.path, clock.path.with_name("later")))
    later.advance(seconds)
    command = shlex.join(["dd", f"if={later.path}", f"of={clock.path}", "conv=notrunc"])
    assert ctypes.PyDLL(None).system(command.encode()) == 0
    assert clock.now() == later.now()


class TestGil:
    @pytest.mark.posix
    def test_c_call_that_holds_the_gil_for_half_a_lease(self, redis_backend: Backend, clock: SharedClock) -> None:
        """The call begins at the worst moment, just before the renewal is due."""
        with lock("a", ttl=3) as held:
            clock.advance(held.renew_at - clock.monotonic() - 0.01, announce=False)
            deadline = held.deadline()
            hold_the_gil(clock, seconds=1.5)
            held.check()
            wait_until(lambda: held.deadline() > deadline, "the late renewal", PATIENCE)


class TestBatches:
    @pytest.mark.trial
    def test_thousand_locks_are_renewed_by_two_commands(
        self, redis_backend: Backend, redis_server: HasUrl, clock: SharedClock
    ) -> None:
        with contextlib.ExitStack() as stack, redis.Redis.from_url(redis_server.url) as client:
            helds = [stack.enter_context(lock(f"a{number}", ttl=300)) for number in range(1000)]
            before = scripts_run(client)
            for _ in range(2):
                clock.advance(100)
                assert {held.remaining() for held in helds} == {270}
            assert scripts_run(client) - before < 2 * (2 * 1000 / BATCH) + 2  # and the listener
            for held in helds:
                held.check()

    def test_locks_taken_at_different_times_get_into_step(
        self, scripted: ScriptedLockBackend, clock: SharedClock
    ) -> None:
        with contextlib.ExitStack() as stack:
            helds = []
            for number in range(5):
                helds.append(stack.enter_context(lock(f"a{number}", ttl=2)))
                clock.advance(0.05)
            for _ in range(60):
                clock.advance(0.05)
            batches = [len(commands) for commands in scripted.calls if isinstance(commands[0], Renew)]
            assert batches
            assert set(batches) == {5}


def test_locks_taken_while_the_renewal_thread_looks_through_them(scripted: ScriptedLockBackend) -> None:
    """The garbage collector may run at any moment, and with it, or meanwhile, what takes a lock."""
    renewer, helds = renewer_of(scripted), [lock(f"a{number}").acquire() for number in range(100)]
    threshold = gc.get_threshold()

    def take(phase: str, _: object) -> None:
        if phase == "start":
            helds.append(lock(f"b{len(helds)}").acquire())

    gc.callbacks.append(take)
    try:
        gc.set_threshold(1)
        assert renewer.find("lock:none", "nobody") is None
    finally:
        gc.set_threshold(*threshold)
        gc.callbacks.remove(take)


@pytest.mark.usefixtures("backend")
class TestReleaseIsTheEnd:
    def test_no_expiry_rises_after_the_release(self, backend: Backend) -> None:
        """The renewal thread may be about to renew what is being released."""
        renewer = renewer_of(backend)
        for _ in range(50):
            with lock("a", timeout=PATIENCE) as held:
                renewer.renew_now(held.lease, held.owner)  # renews now
            found = lock_info("a")
            assert found is None or not found.held


def test_renewal_that_the_release_overtakes_is_no_loss(scripted, clock):
    guard = lock("a", ttl=30)
    held = guard.acquire()

    def release_before_renewal(commands):
        if isinstance(commands[0], Renew):
            guard.release(held)

    scripted.lose_requests = release_before_renewal
    clock.advance(10)
    assert held.released
    assert not held.lost


class TestReleaseInTheBackground:
    def test_is_retried(self, scripted, monkeypatch, caplog):
        monkeypatch.setattr("dref_django.locks.leases.backlog.FIRST_PAUSE", 0.001)
        held = lock("a", ttl=10 * FOR_EVER).acquire()
        outage = itertools.chain([Unavailable("scripted")] * 3, itertools.repeat(False))
        scripted.lose_requests = mock.Mock(side_effect=outage)
        held.release_soon()
        wait_until(lambda: scripted.lose_requests.call_count > 3, "the retries", PATIENCE)
        wait_until(lambda: lock_info("a") is None, "the release", PATIENCE)
        assert "renewing leases failed" not in caplog.text

    def test_is_given_up_in_the_end(self, scripted, monkeypatch, caplog):
        monkeypatch.setattr("dref_django.locks.leases.backlog.clock", itertools.count(step=FOR_EVER).__next__)
        held = lock("a").acquire()
        scripted.lose_requests = mock.Mock(side_effect=Unavailable("scripted"))
        held.release_soon()
        wait_until(lambda: "will expire" in caplog.text, "the thread to give up", PATIENCE)

    def test_reports_only_the_lock_that_was_gone_as_lost(self, scripted, clock, caplog):
        kept, broken = lock("kept").acquire(), lock("broken").acquire()
        break_lock("broken")
        kept.release_soon()
        broken.release_soon()
        wait_until(lambda: "'broken' (token" in caplog.text, "the report", PATIENCE)
        assert "'kept' (token" not in caplog.text

    def test_is_sent_at_exit(self, scripted, monkeypatch):
        monkeypatch.setattr(renewer_of(scripted), "start", lambda: None)  # the process ends before the thread runs
        lock("a").acquire().release_soon()
        renewer_of(scripted).close("exit", at_exit=True)
        assert lock_info("a") is None

    def test_lease_that_is_gone_does_not_crash_the_thread(self, scripted, clock, caplog):
        held = lock("a", ttl=30).acquire()
        break_lock("a")
        clock.advance(10)
        held.release_soon()
        renewer_of(scripted).renew_now(held.lease, held.owner)  # a late notification of the break
        renewer_of(scripted).release_soon(Release(held.lease, held.owner))
        for _ in range(2):  # the second is released in a later round
            lock("b").acquire().release_soon()
            wait_until(lambda: lock_info("b") is None, "the release", PATIENCE)
        assert "renewing leases failed" not in caplog.text


def test_lock_of_a_daemon_thread_is_still_renewed_at_exit(scripted, frequent_renewals, in_thread):
    with lock("a", ttl=FOR_EVER) as held:
        in_thread(renewer_of(scripted).close, "exit", at_exit=True).result(PATIENCE)
        until_renewed(held, 2)


def test_nobody_queues_for_a_lock_at_exit(scripted):
    with lock("a"), mock.patch("dref_django.core.process.lifecycle.is_exiting", return_value=True):
        with pytest.raises(Unavailable, match="exiting"):
            lock("a", timeout=PATIENCE).acquire()


def scripts_run(client: redis.Redis) -> int:
    stats = client.info("commandstats")
    assert isinstance(stats, dict)
    return sum(stats.get(f"cmdstat_{name}", {}).get("calls", 0) for name in ("evalsha", "eval"))
