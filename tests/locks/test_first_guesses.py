"""The arguments of other lock libraries raise TypeError, which says what to write instead."""

from functools import partial

import pytest

from dref_django import Lock, ReadWriteLock, Semaphore, lock

TAKERS = [
    partial(lock, "a"),
    partial(Lock, "a"),
    partial(Semaphore, "a", 2),
    ReadWriteLock("a").read,
    lock("a").acquire,
]


@pytest.mark.parametrize("take", TAKERS)
@pytest.mark.parametrize(
    ("keyword", "advice"),
    [("blocking", "timeout=0"), ("wait", "timeout=0"), ("xact", "transaction.atomic"), ("timeuot", "takes .*timeout")],
)
def test_error_says_what_to_write(take, keyword, advice):
    with pytest.raises(TypeError, match=f"unexpected keyword argument '{keyword}'.*{advice}"):
        take(**{keyword: False})


async def test_async_acquire():
    with pytest.raises(TypeError, match="timeout=0"):
        await lock("a").aacquire(blocking=False)
