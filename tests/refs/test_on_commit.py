"""`ref.on_commit()`: changes that wait for the surrounding database transaction."""

import logging
from contextlib import nullcontext, suppress
from typing import Any, assert_type

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import transaction as database

from dref_django import Counter, DRef, Flag, InvalidValue, Log, OutcomeUnknown, Unavailable, lock, transaction
from dref_django.refs.on_commit import CounterOnCommit, FlagOnCommit, OnCommit
from dref_django.testing import isolate
from tests.refs.transactions.others import elsewhere
from tests.settings import NOWHERE_REDIS
from tests.support.kinds import installed, make

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "pg"])


@pytest.mark.usefixtures("any_backend")
@pytest.mark.parametrize("using", ["default", "pg"])
def test_change_is_made_by_the_commit_and_by_nothing_else(using: str) -> None:
    visits = Counter("visits")
    with database.atomic(using):
        visits.on_commit(using).increment(2)
        with database.atomic(using):
            visits.on_commit(using).increment(3)
        with suppress(ZeroDivisionError), database.atomic(using):
            visits.on_commit(using).increment(100)
            raise ZeroDivisionError
        assert visits.get() == 0
    assert visits.get() == 5
    with suppress(ZeroDivisionError), database.atomic(using):
        visits.on_commit(using).increment()
        raise ZeroDivisionError
    assert visits.get() == 5
    visits.on_commit(using).increment()  # no transaction is open
    assert visits.get() == 6


@pytest.mark.usefixtures("any_backend")
def test_every_changing_method_waits_for_the_commit() -> None:
    counter, flag, text = Counter("counter"), Flag("flag"), DRef("text", "")
    first, swapped, gone, short = DRef("first", ""), DRef("swapped", [1]), DRef("gone", ""), DRef("short", "")
    gone.set("x")
    short.set("x")
    with database.atomic():
        counter.on_commit().increment(5)
        counter.on_commit().decrement(2)
        flag.on_commit().toggle()
        text.on_commit().set("a", ttl=60)
        text.on_commit().update(lambda old: old + "b")
        first.on_commit().set_if_absent("first")
        first.on_commit().set_if_absent("second")
        swapped.on_commit().compare_and_set([1], [2])
        swapped.on_commit().compare_and_set([1], [3])
        gone.on_commit().delete()
        short.on_commit().expire(60)
        refs: list[DRef[Any]] = [counter, flag, text, first, swapped, gone, short]
        assert [ref.get() for ref in refs] == [0, False, "", "", [1], "x", "x"]
    assert [ref.get() for ref in refs] == [3, True, "ab", "first", [2], "", "x"]


@isolate()
def test_what_is_wrong_raises_at_the_call() -> None:
    with database.atomic():
        with pytest.raises(InvalidValue):
            Counter("counter").on_commit().increment(1.5)  # type: ignore[arg-type]
        with pytest.raises(InvalidValue):
            Counter("counter").on_commit().set("text")  # type: ignore[arg-type]
        with pytest.raises(InvalidValue):
            DRef("text", "").on_commit().set("text", ttl=-1)


@isolate()
def test_object_that_is_changed_afterwards_is_written_as_it_was() -> None:
    tags: DRef[list[str]] = DRef("tags", default=list, type=list[str])
    given = ["a"]
    with database.atomic():
        tags.on_commit().set(given)
        given.append("b")
    assert tags.get() == ["a"]


@isolate()
def test_failing_change_is_raised_by_the_commit_or_logged(caplog: pytest.LogCaptureFixture) -> None:
    text, visits = DRef("text", "words"), Counter("visits")

    def fail(old: str) -> str:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        with database.atomic():
            text.on_commit().update(fail)
    with caplog.at_level(logging.ERROR), database.atomic():
        text.on_commit(robust=True).update(fail)
        visits.on_commit().increment()
    assert visits.get() == 1
    assert "DRef('text').on_commit" in caplog.text


@pytest.mark.parametrize(
    ("change", "title"),
    [
        (lambda: Counter("sold").on_commit().increment(), "Counter('sold').on_commit().increment()"),
        (lambda: Log("orders").on_commit().append(7), "Log('orders').on_commit().append()"),
    ],
)
def test_error_and_log_say_that_the_database_has_committed(change, title, request, caplog) -> None:
    away = make("redis", request, options={"URL": NOWHERE_REDIS}, timeout=0.1)
    with installed(away), pytest.raises(Unavailable) as raised, database.atomic():
        change()
    said = f"The database has committed, but this change was not made: {title}. Any later on_commit() hooks"
    assert str(raised.value).startswith(said)
    assert str(raised.value).endswith(str(raised.value.__cause__))
    assert f"dref: {said}" in caplog.text


@isolate()
def test_change_whose_outcome_is_unknown_is_not_called_lost() -> None:
    def lose_the_reply(old):
        raise OutcomeUnknown("no reply", name="text")

    with pytest.raises(OutcomeUnknown, match="has committed, but this change may not have been made") as raised:
        with database.atomic():
            DRef("text", "").on_commit().update(lose_the_reply)
    assert raised.value.name == "text"


@isolate()
def test_commit_inside_a_transaction_of_refs_counts_whatever_becomes_of_that() -> None:
    visits, other = Counter("visits"), Counter("other")
    with suppress(ZeroDivisionError), transaction():
        other.increment()
        with database.atomic():
            visits.on_commit().increment()
        assert elsewhere(visits.get) == 1
        raise ZeroDivisionError
    assert (visits.get(), other.get()) == (1, 0)


@isolate()
@pytest.mark.parametrize("around", [nullcontext, database.atomic])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("interval", [None, 3600])
def test_function_that_runs_again_counts_once(around, is_async, interval) -> None:
    visits = Counter("visits", flush_interval=interval) if interval else Counter("visits")
    stock, runs = Counter("stock"), []

    def sell():
        runs.append(stock.increment())
        visits.on_commit().increment()
        if len(runs) < 3:
            elsewhere(stock.increment)

    async def asell():
        await sync_to_async(sell)()

    with around():
        (async_to_sync(transaction(asell)) if is_async else transaction(sell))()
    if interval:
        visits.flush()
    assert (len(runs), visits.get()) == (3, 1)


@isolate()
@pytest.mark.parametrize("around", [nullcontext, database.atomic])
def test_change_is_dropped_with_the_block_of_refs_that_fails(around) -> None:
    visits = Counter("visits")
    with around():
        with suppress(ZeroDivisionError), transaction():
            visits.on_commit().increment(100)
            raise ZeroDivisionError
        with transaction():
            visits.on_commit().increment()
            with suppress(ZeroDivisionError), transaction():
                visits.on_commit().increment(10)
                raise ZeroDivisionError
            assert elsewhere(visits.get) == 0
    assert visits.get() == 1


@isolate()
def test_failing_change_after_a_transaction_of_refs_is_raised_or_logged(caplog) -> None:
    visits, stock = Counter("visits"), Counter("stock")

    @transaction
    def sell(robust):
        stock.increment()
        visits.on_commit(robust=robust).update(lambda old: old // 0)
        visits.on_commit().increment()

    with pytest.raises(ZeroDivisionError) as raised:
        sell(False)
    sell(True)
    assert (stock.get(), visits.get()) == (2, 1)
    assert [record.exc_info[0] for record in caplog.records] == [ZeroDivisionError] * 2
    assert raised.value.__notes__[0].startswith("The transaction() of refs has committed, but this change was not made")


def test_it_is_typed_by_its_ref() -> None:
    assert_type(Counter("a").on_commit(), CounterOnCommit)
    assert_type(Flag("b").on_commit(), FlagOnCommit)
    assert_type(DRef("c", "").on_commit(), OnCommit[str])


def is_free(name):
    return elsewhere(lock(name, timeout=0, otherwise="skip")(lambda: True)) is True


@pytest.mark.usefixtures("any_backend")
def test_kept_lock_is_free_only_when_the_changes_are_made() -> None:
    stock, seen = Counter("stock", default=1), []

    def look():
        seen.append((stock.get(), is_free("stock")))

    with database.atomic(), lock("stock"):
        database.on_commit(look)
        stock.on_commit().decrement()
        database.on_commit(look)
    assert seen == [(1, False), (0, True)]


@isolate()
@pytest.mark.parametrize("around", [nullcontext, database.atomic])
def test_hook_before_a_change_adopts_the_kept_lock(around) -> None:
    stock = Counter("stock")

    def refill():
        with around(), lock("stock", timeout=0):
            stock.set(10)

    with database.atomic(), lock("stock"):
        database.on_commit(refill)
        stock.on_commit().decrement()
    assert (stock.get(), is_free("stock")) == (9, True)


@isolate()
def test_kept_lock_is_free_when_a_change_raises() -> None:
    def sell():
        with database.atomic(), lock("stock"):
            Counter("stock").on_commit().update(lambda old: old // 0)

    with pytest.raises(ZeroDivisionError) as raised:
        sell()
    assert is_free("stock"), raised  # the traceback still refers to the hooks
