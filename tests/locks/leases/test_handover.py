"""From holder to holder: nobody polls, first come first served, and who does not come is passed over."""

import asyncio
import math
import threading
import time
from collections.abc import Sequence
from unittest import mock

import pytest

from dref_django import LockTimeout, backends, lock
from dref_django.backends import Backend
from dref_django.backends.flows import Flow, Pause
from dref_django.core.commands import Acquire, Command, Release, Reply, Status
from dref_django.locks.inspection import lock_info
from dref_django.locks.leases.lease import RECHECK, Grant, acquire_lease, until_recheck
from dref_django.streams.hub import get_hub
from tests.locks.conftest import InThread
from tests.locks.observing import until_awaited
from tests.locks.scripted import ScriptedLockBackend
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.shared_clock import SharedClock

SECOND = 1_000_000


def ask(lease: str, owner: str, wait: float = 0) -> Status:
    """What a waiter of another process would say and hear."""
    acquire = Acquire(lease, owner, 30 * SECOND, int(wait * SECOND))
    return backends.get_backend().execute([acquire])[0].status


@pytest.mark.usefixtures("backend")
class TestHandOver:
    @pytest.mark.usefixtures("only_wake_ups")
    def test_release_wakes_the_waiter(self, in_thread: InThread) -> None:
        with lock("a"):
            waiting = in_thread(lock("a").acquire)
            until_awaited("a")
        held = waiting.result(PATIENCE)
        lock("a").release(held)

    @pytest.mark.usefixtures("only_wake_ups")
    async def test_release_wakes_the_waiting_task(self) -> None:
        async with lock("a"):
            waiting = asyncio.create_task(lock("a").aacquire())
            await asyncio.to_thread(until_awaited, "a")
        await lock("a").arelease(await waiting)

    @pytest.mark.usefixtures("only_wake_ups")
    def test_waiters_are_served_in_the_order_of_their_coming(self, in_thread: InThread, backend: Backend) -> None:
        order: list[int] = []

        def enter(number: int) -> None:
            with lock("a"):
                order.append(number)

        with lock("a"):
            waiting = []
            for number in range(10):
                waiting.append(in_thread(enter, number))
                until_awaited("a", number + 1)
        for done in waiting:
            done.result(PATIENCE)
        assert sorted(order) == list(range(10))
        if backend.fifo_waiters:
            assert order == list(range(10))

    @pytest.mark.usefixtures("clock")
    def test_newcomer_does_not_overtake(self, in_thread: InThread) -> None:
        with lock("a"):
            assert ask("lock:a", "somewhere/1", wait=10) is Status.HELD
        with pytest.raises(LockTimeout):
            lock("a", timeout=0).acquire()
        assert ask("lock:a", "somewhere/1") is Status.APPLIED

    def test_waiters_that_died_are_passed_over(self, in_thread: InThread, clock: SharedClock) -> None:
        with lock("a"):
            for number in range(3):
                ask("lock:a", f"dead/{number}", wait=0.05 * (number + 1))
            ask("lock:a", "dead/just woken", wait=FOR_EVER)
        clock.advance(0.15)
        self.assert_served_after_a_second(in_thread, clock, waiters=2)  # the reservation of the last one

    def test_holder_that_died_is_followed_when_its_lease_is_over(self, in_thread: InThread, clock: SharedClock) -> None:
        backends.get_backend().execute([Acquire("lock:a", "dead/1", SECOND)])
        self.assert_served_after_a_second(in_thread, clock, waiters=1)

    @staticmethod
    def assert_served_after_a_second(in_thread: InThread, clock: SharedClock, waiters: int) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("dref_django.locks.leases.lease.RECHECK", FOR_EVER)
            assert ask("lock:a", "early/1") is Status.HELD
            clock.advance(0.9)
            waiting = in_thread(lock("a").acquire)
            until_awaited("a", waiters)
            assert not waiting.done()
            clock.advance(0.1, announce=False)
            lock("a").release(waiting.result(PATIENCE))


class TestEndOfTheTime:
    """The steps of a waiter, done by hand."""

    def until_asleep(self, backend: Backend) -> Flow[Grant]:
        flow = acquire_lease(backend, "lock:a", ttl=30, timeout=3)
        first = next(flow)
        assert isinstance(first, Acquire)
        queued = flow.send(backend.execute([first])[0])
        assert isinstance(queued, list)
        assert isinstance(flow.send(backend.execute(queued)), Pause)
        return flow

    def test_who_was_woken_in_time_is_served_however_late_it_runs(
        self, scripted: ScriptedLockBackend, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        now = [0.0]
        monkeypatch.setattr("dref_django.locks.leases.lease.clock", lambda: now[0])
        with lock("a"):
            flow = self.until_asleep(scripted)
        now[0] = 4.0
        step = flow.send(True)
        assert isinstance(step, list)
        with pytest.raises(StopIteration) as stop:
            flow.send(scripted.execute(step))
        assert isinstance(stop.value.value, Grant)

    def test_who_was_not_woken_leaves_the_queue_and_times_out(
        self, scripted: ScriptedLockBackend, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        now = [0.0]
        monkeypatch.setattr("dref_django.locks.leases.lease.clock", lambda: now[0])
        with lock("a"):
            flow = self.until_asleep(scripted)
            now[0] = 4.0
            step = flow.send(False)
            assert isinstance(step, Release)
            with pytest.raises(LockTimeout):
                flow.send(scripted.execute([step])[0])
            found = lock_info("a")
            assert found is not None
            assert found.waiters == 0


class TestLostWakeUp:
    @pytest.mark.usefixtures("clock")
    def test_delays_at_most_until_the_next_look(
        self, in_thread: InThread, scripted: ScriptedLockBackend, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """The server says nothing to anybody; the waiter looks again after min(remaining lease, 5 s)."""
        monkeypatch.setattr("dref_django.backends.memory.MemoryFeed.publish", lambda self, events: None)
        monkeypatch.setattr("dref_django.locks.leases.lease.RECHECK", FOR_EVER)
        held = lock("a", ttl=1).acquire()
        waiting = in_thread(lock("a").acquire)
        until_awaited("a")
        lock("a").release(held)
        waiting.result(PATIENCE)

    def test_of_a_long_lease_delays_five_seconds(self, scripted: ScriptedLockBackend) -> None:
        assert until_recheck([Reply(Status.HELD, left=3600 * SECOND)], math.inf) == RECHECK == 5

    @pytest.mark.usefixtures("no_rechecks")
    def test_released_before_the_process_listens_is_not_missed(
        self, in_thread: InThread, scripted: ScriptedLockBackend
    ) -> None:
        """The first wait of a process queues before its listener is up; what was said meanwhile must not cost 5 s."""
        held = lock("a").acquire()
        released = threading.Event()

        def release_as_soon_as_queued(commands: Sequence[Command]) -> None:
            queued = isinstance(commands[0], Acquire) and commands[0].wait > 0
            if queued and not released.is_set():
                released.set()
                scripted.execute([Release(held.lease, held.owner, held.token)])

        scripted.after_send = release_as_soon_as_queued
        waiting = in_thread(lock("a").acquire)
        waiting.result(PATIENCE)


class TestNobodyPolls:
    @pytest.mark.usefixtures("clock")
    def test_waiters_say_nothing_while_they_wait(
        self, in_thread: InThread, redis_backend: Backend, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        def enter() -> None:
            with lock("a", timeout=PATIENCE):
                pass

        assert (
            get_hub(redis_backend).expect_wake("nobody/1").wait(PATIENCE)
        )  # the listener is up: then all look once more
        monkeypatch.setattr("dref_django.locks.leases.lease.RECHECK", FOR_EVER)
        with lock("a", ttl=FOR_EVER):
            waiting = [in_thread(enter) for _ in range(5)]
            until_awaited("a", 5)
            with mock.patch.object(redis_backend, "send", wraps=redis_backend.send) as send:
                time.sleep(1.5)  # the time that is measured, not one that is waited for
            send.assert_not_called()
        for done in waiting:
            done.result(PATIENCE)

    @pytest.mark.usefixtures("only_wake_ups")
    def test_one_hand_over_is_one_command_each(self, in_thread: InThread, scripted: ScriptedLockBackend) -> None:
        with lock("a"):
            waiting = in_thread(lock("a").acquire)
            until_awaited("a")
            scripted.calls.clear()
        held = waiting.result(PATIENCE)
        assert scripted.sent(Release) == 1
        assert scripted.sent(Acquire) == 1
        lock("a").release(held)


class TestManyWaiters:
    @pytest.mark.trial
    @pytest.mark.usefixtures("only_wake_ups")
    async def test_five_hundred_tasks_are_served_in_turn(self, redis_backend: Backend) -> None:
        served: list[int] = []

        async def enter() -> None:
            async with lock("a", timeout=5 * PATIENCE) as held:
                served.append(held.token)

        guard = lock("a")
        held = await guard.aacquire()
        tasks = [asyncio.create_task(enter()) for _ in range(500)]
        await asyncio.to_thread(until_awaited, "a", 500)
        await guard.arelease(held)
        await asyncio.gather(*tasks)
        assert served == sorted(set(served))
        assert len(served) == 500

    def test_threads_of_one_process_are_kept_apart(self, in_thread: InThread, backend: Backend) -> None:
        counter = {"value": 0}

        def increment() -> None:
            for _ in range(5):
                with lock("a", timeout=PATIENCE):
                    value = counter["value"]
                    time.sleep(0)
                    counter["value"] = value + 1

        for done in [in_thread(increment) for _ in range(10)]:
            done.result(PATIENCE)
        assert counter["value"] == 50
        wait_until(lambda: lock_info("a") is None, "the lock to be free", PATIENCE)
