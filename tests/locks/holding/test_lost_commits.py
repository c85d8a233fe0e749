"""An `atomic()` inside the block of a lock does not commit once the lock is known to be lost."""

import asyncio
import threading
from contextlib import suppress

import pytest
from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.db import connections, transaction

from dref_django import Election, LockLost, lock, once
from dref_django.locks.inspection import break_lock
from tests.app.models import Order
from tests.locks.forking import in_child
from tests.support.patience import PATIENCE

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "pg"]),
    pytest.mark.usefixtures("backend"),
    pytest.mark.parametrize("kind", ["memory"]),
]


@pytest.fixture
def lose(clock):
    def lose(kind="lock"):
        assert break_lock("a", kind=kind)
        clock.advance(100)  # to the next renewal

    return lose


def names(using="default"):
    return list(Order.objects.using(using).order_by("pk").values_list("name", flat=True))


@pytest.mark.parametrize("using", ["default", "pg"])
@pytest.mark.parametrize("is_lock_above", [True, False])
@pytest.mark.parametrize("guard", [lock, once])
def test_either_order_of_decorators(lose, guard, is_lock_above, using):
    def bill():
        Order.objects.using(using).create(name="billed")
        lose(guard.__name__.lower())

    locked, atomic = guard("a", ttl=300), transaction.atomic(using)
    bill = locked(atomic(bill)) if is_lock_above else atomic(locked(bill))
    with pytest.raises(LockLost):
        bill()
    assert names(using) == []

    with transaction.atomic(using):  # as ATOMIC_REQUESTS, around a view that handles the error
        with pytest.raises(LockLost):
            bill()
        Order.objects.using(using).create(name="failed")
    assert names(using) == ["failed"]


def test_loop_of_transactions_stops_at_the_loss(lose):
    with pytest.raises(LockLost, match="rolled back"), Election("a", ttl=300).lead():  # noqa: PT012
        for name in ("before", "after"):
            with transaction.atomic():
                Order.objects.create(name=name)
            lose("election")
    with transaction.atomic():
        Order.objects.create(name="outside")
    assert names() == ["before", "outside"]


def test_error_of_an_inner_block_is_not_replaced(lose):
    with transaction.atomic():
        with pytest.raises(ZeroDivisionError), transaction.atomic(), lock("a", ttl=300), transaction.atomic():  # noqa: PT012
            lose()
            raise ZeroDivisionError
        Order.objects.create(name="failed")
    assert names() == ["failed"]


def test_loss_that_another_error_has_hidden_stops_the_commit(lose):
    with pytest.raises(LockLost), transaction.atomic(), suppress(ZeroDivisionError), lock("a", ttl=300):  # noqa: PT012
        Order.objects.create(name="billed")
        lose()
        raise ZeroDivisionError
    assert names() == []


def test_thread_that_first_connects_inside_the_block(lose, in_thread):
    def bill():
        try:
            with lock("a", ttl=300), transaction.atomic("pg"):
                Order.objects.using("pg").create(name="billed")
                lose()
        finally:
            connections.close_all()

    with pytest.raises(LockLost):
        in_thread(bill).result(PATIENCE)
    assert names("pg") == []


@pytest.mark.parametrize("is_in_a_task", [False, True])
@pytest.mark.parametrize("guard", [lock, once])
async def test_thread_that_goes_on_after_its_block_was_cancelled(lose, guard, is_in_a_task):
    block_has_ended = threading.Event()

    @sync_to_async
    @transaction.atomic("pg")
    def bill():
        Order.objects.using("pg").create(name="billed")
        lose(guard.__name__.lower())
        assert block_has_ended.wait(PATIENCE)

    @guard("a", ttl=300)
    async def view():
        await (asyncio.create_task(bill()) if is_in_a_task else bill())

    async with ThreadSensitiveContext():
        await sync_to_async(names)("pg")  # the thread is connected before the block
        with pytest.raises(LockLost):
            await view()
        block_has_ended.set()
        found = await sync_to_async(names)("pg")
        await sync_to_async(connections.close_all)()
    assert found == []


def test_other_threads_commit(lose, in_thread):
    def other():
        with lock("b", ttl=300), transaction.atomic("pg"):
            Order.objects.using("pg").create(name="other")
        connections.close_all()

    with pytest.raises(LockLost), lock("a", ttl=300):  # noqa: PT012
        lose()
        in_thread(other).result(PATIENCE)
    assert names("pg") == ["other"]


def test_forked_child_commits_while_its_parent_holds_the_lock():
    def child():
        with transaction.atomic("pg"):
            Order.objects.using("pg").create(name="child")
        connections["pg"].close()

    connections["pg"].close()
    with lock("a"):
        assert in_child(child) == "ok"
    assert names("pg") == ["child"]


def test_savepoint_that_reuses_the_id_of_a_rolled_back_one_rolls_back(lose):
    with transaction.atomic(), lock("earlier", ttl=3000):
        transaction.clean_savepoints()
        transaction.savepoint_rollback(connections["default"].savepoint())
        transaction.clean_savepoints()
        with pytest.raises(LockLost), lock("a", ttl=300), transaction.atomic():  # noqa: PT012
            Order.objects.create(name="billed")
            lose()
        assert names() == []
        transaction.set_rollback(True)


def test_savepoint_that_is_released_by_hand_rolls_back(lose):
    with transaction.atomic():
        with pytest.raises(LockLost), lock("a", ttl=300):  # noqa: PT012
            savepoint = connections["default"].savepoint()  # Django 6.1 has renamed the function
            Order.objects.create(name="billed")
            lose()
            transaction.savepoint_commit(savepoint)
        assert names() == []
        transaction.set_rollback(True)
