"""Async acquire and release, cancelled at every await point: free within the lease, and the handle still releases."""

import asyncio
from contextlib import suppress

import pytest

from dref_django import LockTimeout, lock
from dref_django.locks.inspection import lock_info
from dref_django.locks.lock import Lock
from tests.locks.cancelled_steps import MOST_STEPS, cancelled_at
from tests.locks.observing import is_free
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.shared_clock import SharedClock

pytestmark = [
    pytest.mark.usefixtures("backend", "clock"),
    pytest.mark.parametrize("kind", ["scripted", "redis", "postgres"]),  # memory alone never suspends
]


async def assert_free_within_the_lease(guard: Lock, clock: SharedClock) -> None:
    """The clock moves in small steps, so that a lease which is still renewed never ends."""
    for _ in range(5):
        with suppress(LockTimeout):
            async with lock(*guard.names, timeout=0):
                return
        await asyncio.to_thread(clock.advance, guard.ttl * 0.4)
    pytest.fail(f"{guard} is still taken")


@pytest.mark.parametrize("late", [False, True], ids=["while waiting", "as the answer comes"])
class TestEveryAwaitPoint:
    """Each step has names of its own: a cancelled request may reach the server after the step has ended."""

    async def test_of_a_block(self, late: bool, clock: SharedClock) -> None:
        async def block() -> None:
            async with guard:
                await asyncio.sleep(0)

        for step in range(MOST_STEPS):
            guard = lock(f"a{step}", ttl=300)
            if not await cancelled_at(block(), step, late):
                break
            await assert_free_within_the_lease(guard, clock)
        assert 1 <= step < MOST_STEPS - 1

    async def test_of_acquire_while_another_holds(self, late: bool, clock: SharedClock) -> None:
        async def wait_for_turn() -> None:
            held = await guard.aacquire()
            try:
                await guard.arelease(held)
            except asyncio.CancelledError:
                await guard.arelease(held)
                raise

        for step in range(MOST_STEPS):
            guard = lock(f"a{step}", ttl=300)
            held = await guard.aacquire()
            waiting = asyncio.create_task(cancelled_at(wait_for_turn(), step, late))
            for _ in range(5):
                await asyncio.sleep(0)
            await guard.arelease(held)
            reached = await waiting
            await assert_free_within_the_lease(guard, clock)
            if not reached:
                break
        assert 1 <= step < MOST_STEPS - 1

    async def test_of_release_and_the_handle_can_still_release(self, late: bool) -> None:
        guard = lock("a", ttl=300)
        for step in range(MOST_STEPS):
            held = await guard.aacquire()
            reached = await cancelled_at(guard.arelease(held), step, late)
            await guard.arelease(held)  # no LockLost: it was ours to the end
            held = await guard.aacquire(timeout=0)
            await guard.arelease(held)
            if not reached:
                break
        assert 1 <= step < MOST_STEPS - 1

    async def test_of_several_names(self, late: bool, clock: SharedClock) -> None:
        async def block() -> None:
            async with guard:
                pass

        for step in range(MOST_STEPS):
            guard = lock(f"a{step}", f"b{step}", f"c{step}", ttl=300)
            if not await cancelled_at(block(), step, late):
                break
            await assert_free_within_the_lease(guard, clock)
        assert 1 <= step < MOST_STEPS - 1


class TestLeftBehind:
    @pytest.mark.usefixtures("only_wake_ups")
    async def test_cancelled_waiter_leaves_the_queue(self) -> None:
        async with lock("a"):
            waiting = asyncio.create_task(lock("a").aacquire())
            while (await asyncio.to_thread(lock_info, "a")).waiters < 1:  # type: ignore[union-attr]
                pass
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting

            def left() -> bool:
                found = lock_info("a")
                return found is not None and found.waiters == 0

            await asyncio.to_thread(wait_until, left, "the queue to be empty", PATIENCE)

    async def test_block_whose_exit_is_cancelled_keeps_at_least(self) -> None:
        guard = lock("a", at_least=30)
        held = await guard.__aenter__()
        task = asyncio.create_task(guard.__aexit__(None, None, None))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        assert held.remaining() == 0

        def kept() -> bool:
            found = lock_info("a")
            return found is not None and not found.held and found.left == 30

        await asyncio.to_thread(wait_until, kept, "the lease to be kept", PATIENCE)

    def test_loop_that_is_closed_in_the_midst_leaves_nothing(self) -> None:
        async def hang() -> None:
            async with lock("a"):
                await asyncio.Event().wait()

        async def main() -> None:
            task = asyncio.create_task(hang())
            while await asyncio.to_thread(is_free, "a"):
                pass
            assert not task.done()

        asyncio.run(main())
        lock("a", timeout=PATIENCE).acquire()
