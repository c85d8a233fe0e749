"""Where the release of a kept lock stands among the commit hooks."""

from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django.db import DatabaseError, transaction

from dref_django import Counter, LockLost, lock
from dref_django.testing import isolate
from tests.locks.observing import is_free

pytestmark = pytest.mark.django_db(transaction=True, available_apps=["dref_django"])


@pytest.fixture(autouse=True)
def _memory():
    with isolate():
        yield


@pytest.fixture
def seen():
    return []


def look(seen):
    transaction.on_commit(lambda: seen.append(is_free("a")))


def test_only_hooks_from_before_the_block_run_under_the_lock(seen):
    with transaction.atomic():
        look(seen)
        with lock("a"):
            look(seen)
        look(seen)
    assert seen == [False, True, True]


def test_async_block_has_the_same_place(seen):
    async def work():
        async with lock("a"):
            pass

    with transaction.atomic():
        look(seen)
        async_to_sync(work)()
        look(seen)
    assert seen == [False, True]


def test_savepoint_that_rolls_back_keeps_the_place(seen):
    with transaction.atomic():
        look(seen)
        with transaction.atomic():
            look(seen)
            with lock("a"):
                transaction.set_rollback(True)
        look(seen)
    assert seen == [False, True]


def test_change_of_a_ref_is_made_under_the_lock(seen):
    with transaction.atomic(), lock("a"):
        Counter("n").on_commit().update(lambda n: seen.append(is_free("a")) or n)
        transaction.on_commit(mock.Mock(side_effect=lambda: seen.append(is_free("a"))))
    assert seen == [False, True]


def in_a_block():
    with lock("a", timeout=0):
        pass


def in_a_transaction():
    with transaction.atomic():
        in_a_block()


def by_handle():
    lock("a").release(lock("a").acquire(timeout=0))


@async_to_sync
async def in_async_code():
    async with lock("a", timeout=0):
        pass


@pytest.mark.parametrize("take", [in_a_block, in_a_transaction, by_handle, in_async_code])
def test_hook_from_before_the_block_can_take_the_lock(take, seen):
    with transaction.atomic():
        transaction.on_commit(lambda: seen.append(take()))
        in_a_block()
    assert seen == [None]
    assert is_free("a")


@pytest.mark.parametrize("depth", [0, 1])
def test_commit_under_a_lost_lock_fails_like_any_commit(depth):
    def work():
        with lock("a") as held, transaction.atomic():
            held.mark_lost("broken")

    with pytest.raises(LockLost) as raised:
        (transaction.atomic(work) if depth else work)()
    assert isinstance(raised.value, DatabaseError)
