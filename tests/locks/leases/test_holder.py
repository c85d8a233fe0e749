"""A held lock names the code that holds it."""

import asyncio
import sys
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from datetime import timedelta

import pytest
from django.test import override_settings

from dref_django import DRef, LockTimeout, ReadWriteLock, Semaphore, lock, once
from dref_django.core.commands import Acquire
from dref_django.locks.inspection import lock_info, locks
from tests.support.patience import FOR_EVER

pytestmark = pytest.mark.usefixtures("any_backend")


def holder():
    (info,) = [info for info in locks(kind="") if info.held]
    assert info.file == __file__
    return info.function.rpartition(".")[2], info.line


def line_above():
    frame = sys._getframe(1)
    return frame.f_code.co_name, frame.f_lineno - 1


@contextmanager
def projects_own_lock():
    with lock("a"):
        yield


def test_block_names_its_line():
    both = ReadWriteLock("a")
    others = [Semaphore("a", 2), both.read(), both.write(), once("a"), DRef("a", 0).edit(), projects_own_lock()]
    for guard in (lock("a"), lock("a", timeout=None), *others):
        with guard as entered:
            assert holder() == line_above()
            bool(entered)  # `once` must be asked
    with ExitStack() as stack:
        stack.enter_context(lock("a"))
        assert holder() == line_above()
    held = lock("a").acquire()
    assert holder() == line_above()
    lock("a").release(held)


@pytest.mark.parametrize("guard", [lock("a"), lock("a", reentrant=True), lock("a{number}"), once("a{number}")])
def test_decorator_names_each_function(guard):
    def bill(number):
        return holder()

    @guard
    @override_settings()
    def refund(number):
        return holder()

    assert guard(bill)(1) == ("bill", bill.__code__.co_firstlineno)
    assert refund(2)[0] == "refund"


async def test_async_code():
    @lock("a")
    async def bill():
        return await asyncio.to_thread(holder)

    assert (await bill())[0] == "bill"
    async with lock("a"):
        assert await asyncio.to_thread(holder) == line_above()
    held = await asyncio.create_task(lock("a").aacquire())
    assert (await asyncio.to_thread(lock_info, "a")).function == ""  # not the event loop's code
    await lock("a").arelease(held)


async def test_async_context_manager_of_the_project_names_its_user():
    @asynccontextmanager
    async def own_lock():
        async with lock("a"):
            yield

    async with own_lock():
        assert await asyncio.to_thread(holder) == line_above()


def test_timeout_names_the_code():
    both = ReadWriteLock("a", timeout=0)
    permit = Semaphore("a", 1, timeout=0)
    ref = DRef("a", 0)
    pairs = [(lock("a"), lock("a", timeout=0)), (permit, permit), (both.read(), both.write())]
    message = r"\(for 0:\d\d:\d\d\), in test_timeout_names_the_code at .*test_holder.py:\d+"
    for first, second in [*pairs, (ref.edit(), ref.edit(timeout=0))]:
        with first, pytest.raises(LockTimeout, match=message), second:
            pass


def test_renewal_and_time_held():
    with lock("a", ttl=FOR_EVER):
        info = lock_info("a")
    assert info.meta == {}
    assert replace(info, left=FOR_EVER * 0.66).renewing is True
    assert replace(info, left=FOR_EVER * 0.4).renewing is False
    assert replace(info, since=info.since - timedelta(hours=1)).held_for == pytest.approx(3600, abs=300)


def test_holder_of_an_earlier_release(any_backend):
    any_backend.execute([Acquire("lock:a", "old/1", int(FOR_EVER * 1e6), 0, '{"host": "h", "pid": 7, "thread": "t"}')])
    info = lock_info("a")
    assert (info.host, info.function, info.line, info.renewing) == ("h", "", None, None)
    with pytest.raises(LockTimeout, match=r"held by host h, pid 7, thread t, since .*\)\.$"):
        lock("a").acquire(timeout=0)
