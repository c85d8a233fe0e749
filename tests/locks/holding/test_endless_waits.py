"""A wait with `timeout=None` raises if it can never end, and is logged if it is inside a transaction."""

import asyncio
import threading
from contextlib import AsyncExitStack, ExitStack, contextmanager
from functools import partial

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connections, transaction

from dref_django import LockLost, LockTimeout, ReadWriteLock, Semaphore, lock
from dref_django.locks.holding.unbounded_waits import EndlessWait
from tests.locks.observing import has_no_leases
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = [pytest.mark.usefixtures("backend", "checks"), pytest.mark.django_db(databases=["pg"])]
in_memory = pytest.mark.parametrize("kind", ["memory"])

RIVALS = {
    "lock": (partial(lock, "a"), partial(lock, "a")),
    "semaphore": (partial(Semaphore, "a", 1), partial(Semaphore, "a", 1)),
    "write-write": (ReadWriteLock("a").write, ReadWriteLock("a").write),
    "write-read": (ReadWriteLock("a").write, ReadWriteLock("a").read),
    "read-write": (ReadWriteLock("a").read, ReadWriteLock("a").write),
}
rivals = pytest.mark.parametrize(("first", "second"), RIVALS.values(), ids=RIVALS)
OWN_LOCK = "wait forever for .* 'a', which it holds itself.*reentrant=True"


@pytest.fixture
def checks(monkeypatch):
    """Makes the checks frequent. `checks()` returns when a wait has passed several of them."""
    monkeypatch.setattr("dref_django.locks.holding.deadlocks.CHECK_EVERY", 0.01)
    passed = threading.Semaphore(0)
    check = EndlessWait.check

    def counted(self):
        yield from check(self)
        passed.release()

    def several():
        assert all(passed.acquire(timeout=PATIENCE) for _ in range(3))

    monkeypatch.setattr(EndlessWait, "check", counted)
    return several


def enter(guard):
    with guard:
        return "entered"


async def aenter(guard):
    async with guard:
        return "entered"


def in_transaction(function):
    try:
        with transaction.atomic("pg"):
            return function()
    finally:
        connections.close_all()


class TestNeverEnds:
    @rivals
    def test_nested_block(self, first, second):
        with first(), pytest.raises(LockTimeout, match=OWN_LOCK):
            enter(second(timeout=None))
        wait_until(has_no_leases, "no lease to be left", PATIENCE)

    @in_memory
    @rivals
    async def test_nested_async_block_or_call(self, first, second):
        async with first():
            with pytest.raises(LockTimeout, match=OWN_LOCK):
                await aenter(second(timeout=None))
            with pytest.raises(LockTimeout, match=OWN_LOCK):
                await sync_to_async(enter)(second(timeout=None))

    @in_memory
    def test_all_permits(self):
        pool = Semaphore("a", 2, timeout=None)
        with pool, pool, pytest.raises(LockTimeout, match=OWN_LOCK):
            enter(pool)

    @in_memory
    def test_function_that_is_named_like_a_method_of_exit_stack(self):
        def enter_context():
            with lock("a"):
                enter(lock("a", timeout=None))

        with pytest.raises(LockTimeout, match=OWN_LOCK):
            enter_context()

    @in_memory
    def test_context_manager_of_the_project(self):
        @contextmanager
        def locked():
            with lock("a", timeout=None):
                yield

        with locked(), pytest.raises(LockTimeout, match=OWN_LOCK):
            enter(locked())

    @in_memory
    @pytest.mark.parametrize("is_async", [False, True])
    def test_acquire_of_a_lock_that_the_transaction_keeps(self, in_thread, is_async):
        guard = lock("a", timeout=None)
        acquire = async_to_sync(guard.aacquire) if is_async else guard.acquire
        with pytest.raises(LockTimeout, match=OWN_LOCK):
            in_thread(in_transaction, lambda: (enter(guard), acquire())).result(PATIENCE)


@in_memory
class TestEndsLater:
    @pytest.fixture
    def later(self, checks, in_thread):
        return lambda function: in_thread(lambda: (checks(), function()))

    def test_handle_that_another_thread_releases(self, later):
        guard = lock("a", timeout=None)
        with lock("other"):
            later(partial(guard.release, guard.acquire()))
            assert enter(guard) == "entered"

    def test_exit_stack_that_another_thread_closes(self, later):
        with ExitStack() as stack:
            stack.enter_context(lock("a"))
            later(stack.close)
            assert enter(lock("a", timeout=None)) == "entered"

    async def test_async_exit_stack_that_another_task_closes(self, checks):
        async def close_later(stack):
            await asyncio.to_thread(checks)
            await stack.aclose()

        async with AsyncExitStack() as stack:
            await stack.enter_async_context(lock("a"))
            closing = asyncio.create_task(close_later(stack))
            assert await aenter(lock("a", timeout=None)) == "entered"
            await closing

    def test_generator_that_another_thread_closes(self, later):
        def rows():
            with lock("a"):
                yield

        stream = rows()
        next(stream)
        later(stream.close)
        assert enter(lock("a", timeout=None)) == "entered"

    async def test_task_that_waits_for_the_block_of_its_parent(self, checks):
        async with lock("a"):
            child = asyncio.create_task(aenter(lock("a", timeout=None)))
            await asyncio.to_thread(checks)
        assert await child == "entered"

    async def test_task_that_outlives_its_transaction(self, checks):
        async def start():
            child = asyncio.create_task(lock("a").aacquire(timeout=None))
            await asyncio.to_thread(checks)
            return [child]

        job = sync_to_async(in_transaction, thread_sensitive=False)
        _, (child,) = await job(lambda: (enter(lock("a")), async_to_sync(start)()))
        await lock("a").arelease(await child)

    def test_permit_of_somebody_else(self, later):
        pool = Semaphore("a", 2, timeout=None)
        later(partial(pool.release, pool.acquire()))
        with pool:
            assert enter(pool) == "entered"

    def test_own_block_with_at_most(self, clock, later):
        later(partial(clock.advance, 100))
        entered = []
        with pytest.raises(LockLost), lock("a", at_most=10):
            entered.append(enter(lock("a", timeout=None)))
        assert entered == ["entered"]

    def test_finite_wait_lasts_until_its_timeout(self):
        with lock("a"), pytest.raises(LockTimeout, match=r"not free within 0\.1 s"):
            enter(lock("a", timeout=0.1))


@in_memory
class TestLog:
    @pytest.fixture(autouse=True)
    def short_lock_timeout(self, backend, settings):
        settings.DREF_BACKEND = {**settings.DREF_BACKEND, "LOCK_TIMEOUT": 0}

    @rivals
    @pytest.mark.parametrize("way", [enter, async_to_sync(aenter)], ids=["sync", "async"])
    def test_wait_in_a_transaction_names_the_holder_once(self, first, second, way, checks, in_thread, caplog):
        with first():
            waiter = in_thread(in_transaction, partial(way, second(timeout=None)))
            checks()
        assert waiter.result(PATIENCE) == "entered"
        (record,) = caplog.records
        assert record.dref_event == "lock_wait"
        assert "thread MainThread" in record.message
        assert "test_wait_in_a_transaction_names_the_holder_once" in record.message

    @pytest.mark.parametrize("is_in_transaction", [False, True])
    def test_other_waits_are_not_logged(self, is_in_transaction, settings, checks, in_thread, caplog):
        def wait():
            with lock("other"):
                return enter(lock("a", timeout=None))

        if is_in_transaction:
            settings.DREF_BACKEND = {**settings.DREF_BACKEND, "LOCK_TIMEOUT": 2 * PATIENCE}
        with lock("a"):
            waiter = in_thread(in_transaction, wait) if is_in_transaction else in_thread(wait)
            checks()
        assert waiter.result(PATIENCE) == "entered"
        assert not caplog.records
