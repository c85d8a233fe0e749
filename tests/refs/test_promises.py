"""Promises of refs. Where another writer is needed, it comes at a fixed moment, so that no test depends on a race."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from django.db.transaction import atomic

from dref_django import Counter, DRef, InvalidValue, transaction

pytestmark = pytest.mark.usefixtures("dref_isolated")


def test_update_runs_again_when_another_writer_was_first(call):
    ref, seen = DRef("n", 0), []

    def add_one(old):
        if not seen:
            in_another_thread(ref.set, 100)
        seen.append(old)
        return old + 1

    assert call(ref, "update", add_one) == 101
    assert seen == [0, 100]


def test_update_loses_nothing_however_often_others_are_first():
    ref, others = DRef("n", 0), [100] * 10

    def add_one(old):
        if others:
            ref.set(old + others.pop())
        return old + 1

    assert ref.update(add_one) == 1001


async def test_on_commit_of_an_inner_async_block_that_fails_is_dropped():
    mails = Counter("mails")
    async with transaction():
        mails.on_commit().increment()
        with suppress(ValueError):
            async with transaction():
                mails.on_commit().increment(10)
                raise ValueError
    assert await mails.aget() == 1


@pytest.mark.django_db(transaction=True)
def test_on_commit_compares_with_the_value_as_it_was_at_the_call():
    names = DRef("names", default=list)
    names.set(["ada"])
    with atomic():
        seen = names.get()
        names.on_commit().compare_and_set(seen, ["bob"])
        seen.clear()
    assert names.get() == ["bob"]


def test_stored_pickle_is_not_run_by_a_ref_that_has_not_chosen_that_codec(capsys):
    class Code:
        def __reduce__(self):
            return print, ("it ran",)

    DRef("n", default=None, type=object, codec="pickle").set(Code())
    capsys.readouterr()
    with pytest.raises(InvalidValue):
        DRef("n", default="").get()
    assert capsys.readouterr().out == ""


def in_another_thread(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(function, *arguments).result()
