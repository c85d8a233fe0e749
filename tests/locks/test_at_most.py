"""`at_most` ends the lock of a holder that is stuck. The holder knows it before anybody else gets the lock."""

import asyncio
import threading
from datetime import timedelta
from functools import partial

import pytest
from asgiref.sync import sync_to_async
from django.db import connections, transaction

from dref_django import LockLost, LockTimeout, ReadWriteLock, Semaphore, lock
from dref_django.locks.inspection import lock_info
from tests.app.models import Order
from tests.support.patience import FOR_EVER, PATIENCE

pytestmark = pytest.mark.usefixtures("backend")
with_rows = pytest.mark.django_db(transaction=True, databases=["default", "pg"])
in_memory = pytest.mark.parametrize("kind", ["memory"])

RIVALS = {
    "lock": (partial(lock, "a"), partial(lock, "a")),
    "semaphore": (partial(Semaphore, "a", 1), partial(Semaphore, "a", 1)),
    "writer": (ReadWriteLock("a").write, ReadWriteLock("a").read),
    "reader": (ReadWriteLock("a").read, ReadWriteLock("a").write),
}


def is_free(make):
    other = make(timeout=0)
    try:
        other.release(other.acquire())
    except LockTimeout:
        return False
    return True


@pytest.mark.parametrize("ttl", [30, 3000])
@pytest.mark.parametrize(("make", "rival"), RIVALS.values(), ids=RIVALS)
def test_holder_loses_it_on_time_and_others_get_it_soon_after(clock, make, rival, ttl):
    is_told = threading.Event()
    held = make(ttl=ttl, at_most=100, on_lost=is_told.set).acquire()
    for _ in range(9):
        clock.advance(11)
    held.check()
    assert held.remaining() == pytest.approx(1)

    clock.advance(1)
    assert is_told.wait(PATIENCE)
    with pytest.raises(LockLost, match="at_most"):
        held.check()
    clock.advance(2)
    assert not is_free(rival)
    clock.advance(10)
    assert is_free(rival)


@pytest.mark.parametrize("renewals", [0, 1])
def test_lease_on_the_server_ends_without_the_holder(clock, renewals):
    held = lock("a", ttl=3000, at_most=90).acquire()
    clock.advance(45 * renewals)
    assert lock_info("a").left == pytest.approx(held.remaining() + 10, abs=0.01)


@in_memory
def test_lease_is_not_trusted_for_longer_than_its_ttl(clock):
    assert lock("a", ttl=10, at_most=100).acquire().remaining() == 9


@in_memory
def test_block_that_ends_in_time_keeps_at_least(clock):
    with lock("a", at_least=10, at_most=10):
        clock.advance(9)
    assert not is_free(partial(lock, "a"))
    clock.advance(1)
    assert is_free(partial(lock, "a"))


@in_memory
def test_time_spent_waiting_for_a_reader_does_not_count(clock, in_thread):
    catalog = ReadWriteLock("a")
    reading = catalog.read().acquire()
    writing = in_thread(catalog.write(at_most=5).acquire)
    for _ in range(10):
        clock.advance(1)
    catalog.read().release(reading)
    assert writing.result(PATIENCE).remaining() == pytest.approx(5)


@in_memory
@with_rows
@pytest.mark.parametrize(("first", "second"), [(10, None), (10, 10), (None, 5), (100, 5)])
def test_transaction_that_keeps_the_lock_too_long_does_not_commit(clock, first, second):
    with pytest.raises(LockLost, match=r"at_most.*rolled back"), transaction.atomic():  # noqa: PT012
        with lock("a", ttl=9, at_most=first):
            Order.objects.create(name="billed")
        clock.advance(5)
        with lock("a", ttl=9, at_most=second):
            clock.advance(4)
        clock.advance(2)
        assert lock_info("a") is None
    assert not Order.objects.exists()


@in_memory
@pytest.mark.parametrize("value", [0, -1, True, "soon", float("nan"), float("inf")])
def test_bad_value_is_an_error(value):
    with pytest.raises(ValueError, match="at_most must be"):
        lock("a", at_most=value)


@in_memory
def test_less_than_at_least_is_an_error():
    with pytest.raises(ValueError, match=r"at_most \(60 s\) must not be less than at_least \(120 s\)"):
        ReadWriteLock("a", at_least=timedelta(minutes=2)).write(at_most="1m")


@pytest.mark.trial
@with_rows
class TestInRealTime:
    """A holder is stuck in a transaction until a second one, which has waited all the time, is inside its block."""

    @pytest.fixture
    def be_stuck(self, in_thread):
        self.first_was_lost = []

        def second_holder(first):
            with lock("a", timeout=PATIENCE):
                self.first_was_lost.append(first.is_lost())

        def be_stuck(held):
            try:
                with transaction.atomic("pg"):
                    Order.objects.using("pg").create(name="billed")
                    in_thread(second_holder, held).result(PATIENCE)
            finally:
                connections["pg"].close()

        yield be_stuck
        assert self.first_was_lost == [True]
        assert not Order.objects.using("pg").exists()

    def test_sync(self, be_stuck):
        with pytest.raises(LockLost, match="rolled back"), lock("a", ttl=FOR_EVER, at_most=1) as held:
            be_stuck(held)

    async def test_async(self, be_stuck):
        with pytest.raises(LockLost, match="at_most"):
            async with lock("a", ttl=FOR_EVER, at_most=1) as held:
                await asyncio.gather(sync_to_async(be_stuck)(held), asyncio.Event().wait())
        await sync_to_async(int)()  # the same thread, so the stuck call has returned
