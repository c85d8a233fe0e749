"""How a loss is told: the event, the callback, check(), leaving the block, and the cancelled body."""

# ruff: noqa: PT012 - what raises is the end of the block

import asyncio
import contextlib
import logging
import threading
from collections.abc import Sequence
from types import SimpleNamespace

import pytest
from django.test import override_settings

from dref_django import DRef, LockLost, LockTimeout, Unavailable, backends, lock
from dref_django.backends import Backend
from dref_django.backends.memory import MemoryBackend
from dref_django.core.commands import Acquire, Command, Inspect, Renew, Status
from dref_django.locks.handle import LockHandle, notify_lost
from dref_django.locks.inspection import abreak_lock, break_lock
from dref_django.locks.leases.lease import Grant
from dref_django.locks.leases.renewal import renewer_of
from tests.locks.conftest import InThread
from tests.locks.observing import is_free, together
from tests.locks.scripted import ScriptedLockBackend, once
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.shared_clock import SharedClock


def assert_nothing_is_left_of_the_cancellation() -> None:
    task = asyncio.current_task()
    assert task is not None
    assert task.cancelling() == 0


def lose(name: str) -> None:
    """This process's renewal thread finds now that the lock is lost."""
    held = renewer_of(backends.get_backend()).find(f"lock:{name}", _owner_of(name))
    assert held is not None
    held.mark_lost("for this test")


def _owner_of(name: str) -> str:
    (reply,) = backends.get_backend().execute([Inspect(f"lock:{name}")])
    assert reply.lease is not None
    return reply.lease.owner


def test_callback_is_called_once_though_two_threads_notice_a_loss_each(monkeypatch: pytest.MonkeyPatch) -> None:
    called = []

    def call_back(job: object) -> None:
        called.append(job)
        if len(called) == 1:
            notify()  # as another thread does meanwhile

    monkeypatch.setattr("dref_django.locks.handle.call_back", call_back)
    notify = notify_lost(print)
    notify()
    assert called == [print]


@pytest.mark.usefixtures("backend", "frequent_renewals")
class TestFourWays:
    def test_event_and_check(self) -> None:
        guard = lock("a", ttl=FOR_EVER)
        held = guard.acquire()
        break_lock("a")
        assert held.lost.wait(PATIENCE)
        assert held.lost
        assert held.remaining() == 0
        with pytest.raises(LockLost, match=rf"lock 'a' \(token {held.token}\) is not held any more: .*broken"):
            held.check()

    async def test_event_is_awaited(self) -> None:
        held = await lock("a", ttl=FOR_EVER).aacquire()
        assert not await held.lost.await_(0.01)
        await abreak_lock("a")
        assert await held.lost.await_(PATIENCE)

    def test_callback_is_called_once_on_a_thread_of_its_own(self) -> None:
        called: list[str] = []
        told = threading.Event()

        def on_lost() -> None:
            called.append(threading.current_thread().name)
            told.set()

        guard = lock("a", ttl=FOR_EVER, on_lost=on_lost)
        held = guard.acquire()
        break_lock("a")
        assert told.wait(PATIENCE)
        with pytest.raises(LockLost):
            guard.release(held)
        assert called == ["dref-callbacks"]

    def test_callback_of_several_names_is_called_once(self) -> None:
        called: list[int] = []
        with pytest.raises(LockLost), lock("a", "b", ttl=FOR_EVER, on_lost=lambda: called.append(1)) as held:
            break_lock("a")
            break_lock("b")
            wait_until(lambda: all(each.is_lost() for each in together(held).members), "both losses", PATIENCE)
        wait_until(lambda: bool(called), "the callback", PATIENCE)
        assert called == [1]

    def test_callback_is_not_called_for_a_release(self) -> None:
        called: list[int] = []
        with lock("a", ttl=FOR_EVER, on_lost=lambda: called.append(1)):
            pass
        with pytest.raises(LockLost), lock("a", ttl=FOR_EVER, on_lost=lambda: called.append(2)) as held:
            break_lock("a")
            held.lost.wait(PATIENCE)
        wait_until(lambda: bool(called), "the second callback", PATIENCE)
        assert called == [2]

    def test_callback_that_raises_is_logged(self, caplog: pytest.LogCaptureFixture) -> None:
        def on_lost() -> None:
            raise ZeroDivisionError

        guard = lock("a", ttl=FOR_EVER, on_lost=on_lost)
        held = guard.acquire()  # noqa: F841 (else it is released)
        break_lock("a")
        wait_until(lambda: "a callback raised" in caplog.text, "the log line", PATIENCE)

    def test_leaving_the_block_raises(self) -> None:
        with pytest.raises(LockLost), lock("a", ttl=FOR_EVER) as held:
            break_lock("a")
            held.lost.wait(PATIENCE)
        assert is_free("a")

    @pytest.mark.usefixtures("clock")
    def test_leaving_tells_a_loss_that_no_renewal_has_found_yet(self) -> None:
        told = threading.Event()
        with pytest.raises(LockLost, match="broken"), lock("a", ttl=FOR_EVER, on_lost=told.set) as held:
            break_lock("a")
        assert told.wait(PATIENCE)
        assert held.lost

    def test_body_that_raises_gets_a_note(self) -> None:
        with pytest.raises(ZeroDivisionError) as caught, lock("a", ttl=FOR_EVER) as held:
            break_lock("a")
            held.lost.wait(PATIENCE)
            raise ZeroDivisionError
        assert any("lock 'a'" in note and "not held any more" in note for note in caught.value.__notes__)

    async def test_body_is_cancelled_and_the_block_raises_lock_lost(self) -> None:
        with pytest.raises(LockLost) as caught:
            async with lock("a", ttl=FOR_EVER):
                await abreak_lock("a")
                await asyncio.Event().wait()
        assert isinstance(caught.value.__cause__, asyncio.CancelledError)
        assert_nothing_is_left_of_the_cancellation()

    def test_loss_is_logged_with_name_and_token(self, caplog: pytest.LogCaptureFixture) -> None:
        held = lock("a", ttl=FOR_EVER).acquire()
        with caplog.at_level(logging.WARNING, "dref_django"):
            break_lock("a")
            held.lost.wait(PATIENCE)
            wait_until(lambda: "lock 'a'" in caplog.text, "the log line", PATIENCE)
        assert str(held.token) in caplog.text

    def test_the_next_holder_is_not_touched(self, in_thread: InThread) -> None:
        lost = lock("a", ttl=FOR_EVER).acquire()
        waiting = in_thread(lock("a", ttl=FOR_EVER).acquire)
        break_lock("a", token=lost.token)
        held = waiting.result(PATIENCE)
        lost.lost.wait(PATIENCE)
        assert held.token > lost.token
        held.check()


@pytest.mark.usefixtures("scripted")
class TestCancelledBody:
    async def test_foreign_cancellation_wins(self) -> None:
        entered = asyncio.Event()
        held: list[LockHandle] = []

        async def body() -> None:
            async with lock("a", ttl=FOR_EVER) as mine:
                held.append(mine)
                entered.set()
                try:
                    await asyncio.Event().wait()
                finally:
                    await asyncio.sleep(0)

        task = asyncio.create_task(body())
        await entered.wait()
        held[0].mark_lost("for this test")  # both, before the task runs again
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert task.cancelled()

    async def test_foreign_cancellation_before_the_loss_wins(self) -> None:
        entered = asyncio.Event()

        async def body() -> None:
            async with lock("a", ttl=FOR_EVER):
                entered.set()
                try:
                    await asyncio.Event().wait()
                finally:
                    lose("a")

        task = asyncio.create_task(body())
        await entered.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    async def test_timeout_around_the_block_wins_when_both_fire(self) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as limit, lock("a", ttl=FOR_EVER) as held:
                limit.reschedule(asyncio.get_running_loop().time())
                held.mark_lost("for this test")
                await asyncio.Event().wait()
        assert_nothing_is_left_of_the_cancellation()

    async def test_timeout_inside_the_block_passes_a_loss_on(self) -> None:
        with pytest.raises(LockLost):
            async with lock("a", ttl=FOR_EVER):
                async with asyncio.timeout(PATIENCE):
                    lose("a")
                    await asyncio.Event().wait()
        assert_nothing_is_left_of_the_cancellation()

    async def test_timeout_inside_the_block_that_fires_is_the_bodys_own(self) -> None:
        async with lock("a", ttl=FOR_EVER) as held:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.01):
                    await asyncio.Event().wait()
            held.check()

    async def test_timeout_inside_and_loss_together_are_a_loss(self) -> None:
        with pytest.raises(LockLost):
            async with lock("a", ttl=FOR_EVER) as held, asyncio.timeout(None) as limit:
                held.mark_lost("for this test")
                limit.reschedule(asyncio.get_running_loop().time())
                await asyncio.Event().wait()
        assert_nothing_is_left_of_the_cancellation()

    async def test_task_group_inside_the_block_is_cancelled_with_it(self) -> None:
        ended: list[str] = []

        async def child() -> None:
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                ended.append("child")
                raise

        with pytest.raises(LockLost):
            async with lock("a", ttl=FOR_EVER), asyncio.TaskGroup() as group:
                group.create_task(child())
                group.create_task(child())
                lose("a")
        assert ended == ["child", "child"]
        assert_nothing_is_left_of_the_cancellation()

    async def test_lock_in_a_task_of_a_group_raises_lock_lost_into_the_group(self) -> None:
        async def child() -> None:
            async with lock("a", ttl=FOR_EVER):
                lose("a")
                await asyncio.Event().wait()

        with pytest.raises(ExceptionGroup) as caught:
            async with asyncio.TaskGroup() as group:
                group.create_task(child())
        assert caught.group_contains(LockLost)

    async def test_nested_locks_each_tell_their_own_loss(self) -> None:
        outer = lock("a", ttl=FOR_EVER)
        async with outer as held:
            with pytest.raises(LockLost, match="'b'"):
                async with lock("b", ttl=FOR_EVER):
                    lose("b")
                    await asyncio.Event().wait()
            held.check()
        assert_nothing_is_left_of_the_cancellation()

    async def test_loss_of_the_outer_lock_passes_through_the_inner(self) -> None:
        with pytest.raises(LockLost, match="'a'"):
            async with lock("a", ttl=FOR_EVER):
                async with lock("b", ttl=FOR_EVER):
                    lose("a")
                    await asyncio.Event().wait()
        assert_nothing_is_left_of_the_cancellation()
        await lock("b", timeout=PATIENCE).aacquire()

    async def test_body_that_swallows_the_cancellation_still_ends_in_lock_lost(self) -> None:
        with pytest.raises(LockLost):
            async with lock("a", ttl=FOR_EVER):
                lose("a")
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
        assert_nothing_is_left_of_the_cancellation()

    async def test_body_that_raises_from_the_cancellation_gets_a_note(self) -> None:
        with pytest.raises(ZeroDivisionError) as caught:
            async with lock("a", ttl=FOR_EVER):
                lose("a")
                try:
                    await asyncio.Event().wait()
                finally:
                    raise ZeroDivisionError
        assert "not held any more" in caught.value.__notes__[0]
        assert_nothing_is_left_of_the_cancellation()

    async def test_body_that_has_ended_is_not_cancelled(self) -> None:
        guard = lock("a", ttl=FOR_EVER)
        async with guard as held:
            pass
        held.mark_lost("too late to matter")
        await asyncio.sleep(0)
        assert_nothing_is_left_of_the_cancellation()

    async def test_loss_before_the_body_began_cancels_it(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Between the grant and the first line of the body another thread may already have noticed the loss."""
        take = type(lock("a"))._acquire

        def taken_and_lost(self, *args):  # type: ignore[no-untyped-def]
            helds = yield from take(self, *args)
            helds[0].mark_lost("for this test")
            return helds

        monkeypatch.setattr("dref_django.locks.lock.Lock._acquire", taken_and_lost)
        with pytest.raises(LockLost):
            async with lock("a", ttl=FOR_EVER):
                await asyncio.Event().wait()


def keep_silent_once(backend: ScriptedLockBackend, clock: SharedClock) -> threading.Event:
    """The next renewal takes all the time that it is given, and gets no answer. Then the event is set."""
    over = threading.Event()

    def wait(timeout: float) -> bool:
        clock.advance(timeout, announce=False)
        over.set()
        raise Unavailable("scripted")

    is_first = once(Renew)
    backend.delays = lambda commands: SimpleNamespace(wait=wait) if is_first(commands) else None
    return over


class TestTrustWindow:
    """A lease counts as lost when it can no longer be proven, whatever the server would say."""

    def test_unanswered_renewals_lose_the_lock_before_the_server_frees_it(
        self, scripted: ScriptedLockBackend, clock: SharedClock
    ) -> None:
        scripted.lose_requests = lambda commands: isinstance(commands[0], Renew)
        told = threading.Event()
        held = lock("a", ttl=1, on_lost=told.set).acquire()
        clock.advance(0.89)
        held.check()
        clock.advance(0.015, announce=False)
        assert told.wait(PATIENCE)
        assert held.lost
        clock.advance(0.09)
        with pytest.raises(LockTimeout):
            lock("a", timeout=0).acquire()
        clock.advance(0.005)
        assert lock("a", timeout=0).acquire().token > held.token

    def test_renewals_are_tried_again_while_there_is_time(
        self, scripted: ScriptedLockBackend, clock: SharedClock
    ) -> None:
        failures = [True, True]
        scripted.lose_requests = lambda commands: isinstance(commands[0], Renew) and bool(failures) and failures.pop()
        with lock("a", ttl=1) as held:
            for _ in range(40):
                clock.advance(0.05)
            assert not failures
            held.check()

    def test_silent_connection_leaves_time_for_another_try(
        self, scripted: ScriptedLockBackend, clock: SharedClock
    ) -> None:
        """One renewal whose answer never comes must not use up the whole window."""
        silence = keep_silent_once(scripted, clock)
        with lock("a", ttl=1) as held:
            for _ in range(40):
                clock.advance(0.05)
            assert silence.is_set()
            held.check()

    def test_silence_for_a_long_lease_does_not_starve_a_short_one(
        self, scripted: ScriptedLockBackend, clock: SharedClock
    ) -> None:
        silence = keep_silent_once(scripted, clock)
        with lock("long", ttl=30), lock("short", ttl=1) as short:
            renewer_of(scripted).renew_now("lock:long", _owner_of("long"))
            assert silence.wait(PATIENCE)
            for _ in range(40):
                clock.advance(0.05)
            short.check()

    @pytest.mark.parametrize(("frozen", "latency"), [(4, 2), (8.8, 0.15)])
    def test_renewal_waits_for_a_slow_server(self, scripted, clock, frozen, latency):
        with lock("a", ttl=10) as held:
            scripted.delays = lambda _: SimpleNamespace(wait=lambda timeout: timeout > latency)
            clock.advance(frozen)
            assert held.remaining() == pytest.approx(9)

    def test_silence_blocks_the_renewal_thread_only_for_the_timeout(self, scripted, clock):
        keep_silent_once(scripted, clock)
        with lock("a", ttl=3000):
            clock.advance(1000)
            assert clock.monotonic() == 1000 + scripted.params.timeout

    def test_lost_lock_is_not_renewed_and_its_release_frees_it(self, scripted, clock):
        kept, released = lock("a", ttl=10).acquire(), lock("b", ttl=10).acquire()
        clock.advance(9.5)
        with pytest.raises(LockLost):
            lock("b").release(released)
        assert is_free("b")
        clock.advance(0.5)
        assert is_free(kept.name)

    def test_late_grant_of_a_single_try_is_released(self, scripted, clock):
        is_first = once(Acquire)
        scripted.after_send = lambda commands: clock.advance(9.5 if is_first(commands) else 0, announce=False)
        with pytest.raises(LockTimeout):
            lock("a", ttl=10, timeout=0).acquire()
        assert is_free("a")

    def test_loss_while_the_grant_is_on_its_way_is_noticed(self, scripted, clock):
        def restart(commands):
            if isinstance(commands[0], Acquire):
                break_lock("a")
                scripted.on_doubt()

        scripted.after_send = restart
        held = lock("a").acquire()
        clock.advance(0)
        assert held.lost

    def test_late_answer_does_not_bring_a_lost_lock_back(
        self, scripted: ScriptedLockBackend, clock: SharedClock
    ) -> None:
        held = lock("a", ttl=1).acquire()
        lost_meanwhile = []

        def delay(commands: Sequence[Command]) -> None:
            clock.advance(0.6, announce=False)
            lost_meanwhile.append(held.is_lost())

        scripted.after_send = delay
        clock.advance(0.34)
        assert lost_meanwhile == [True]
        assert held.lost
        assert held.remaining() == 0

    def test_renewal_that_comes_after_the_deadline_is_too_late_though_nobody_has_looked(
        self, scripted: ScriptedLockBackend
    ) -> None:
        held = LockHandle(scripted, "a", Grant("lock:a", "me/1", 1, scripted.clock.monotonic() - 1), 1)
        assert not held.extend(scripted.clock.monotonic())
        assert held.lost
        assert held.remaining() == 0

    def test_check_knows_without_the_renewal_thread(self, scripted: ScriptedLockBackend) -> None:
        """As after SIGSTOP: the holder asks before its renewal thread had a chance to find out."""
        held = LockHandle(scripted, "a", Grant("lock:a", "me/1", 1, scripted.clock.monotonic() - 1), 1)
        with pytest.raises(LockLost, match=r"could not be renewed within its lease of 1 s"):
            held.check()
        assert held.lost

    def test_grant_that_took_longer_than_the_lease_is_asked_for_again(
        self, scripted: ScriptedLockBackend, clock: SharedClock
    ) -> None:
        is_first = once(Acquire)
        scripted.after_send = lambda commands: clock.advance(1.1 if is_first(commands) else 0, announce=False)
        with lock("a", ttl=1, timeout=PATIENCE) as held:
            held.check()
            assert held.remaining() > 0.5
        assert scripted.sent(Acquire) >= 2


def test_edit_without_a_rival_succeeds_after_its_lock_was_broken(scripted, clock):
    with DRef("a", 0).edit() as draft:
        draft.value = 1
        assert break_lock("a", kind="ref")
        scripted.on_doubt()
        clock.advance(0)
    assert DRef("a", 0).get() == 1


@pytest.mark.usefixtures("scripted")
class TestDiscardedBackEnd:
    def test_lock_of_a_discarded_back_end_is_lost_loudly_and_given_back(self) -> None:
        told = threading.Event()
        before = backends.get_backend()
        assert isinstance(before, MemoryBackend)
        with pytest.raises(LockLost, match="settings"):
            with lock("a", on_lost=told.set) as held:
                with override_settings(DREF_BACKEND="memory"):
                    assert held.lost
                    assert told.wait(PATIENCE)
                    with lock("a", timeout=0):  # a lock of another world
                        pass
        _assert_free(before)

    def test_lock_of_another_thread_is_lost_too(self, in_thread):
        with pytest.raises(LockLost, match="settings"), lock("a"):
            in_thread(backends.reset).result(PATIENCE)


def _assert_free(backend: Backend) -> None:
    assert backend.execute([Inspect("lock:a")])[0].status is Status.NOT_FOUND
