"""A function whose call does not run its body is refused, wherever it would be skipped or run unprotected."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from dref_django import Counter, Election, Partitions, ReadWriteLock, Semaphore, lock, once, schedule, transaction
from dref_django.backends import get_backend
from dref_django.testing import isolate
from tests.locks.outages import leases
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

GUARDS: dict[str, Callable[[Any], Any]] = {
    "lock": lock("report"),
    "once": once("report"),
    "transaction": transaction,
    "inner transaction": lambda function: transaction(lambda: [transaction(function)()]),
}
BLOCKS: dict[str, Callable[[], Any]] = {
    "lock": lambda: lock("report"),
    "semaphore": lambda: Semaphore("report", 2),
    "read": lambda: ReadWriteLock("report").read(),
    "write": lambda: ReadWriteLock("report").write(),
    "lead": lambda: Election("report").lead(),
    "once": lambda: once("report"),
}
CALLBACKS: dict[str, Callable[[Any], object]] = {
    "on_change": lambda callback: Counter("watched").on_change(callback),
    "on_lost of a lock": lambda callback: lock("report", on_lost=callback),
    "on_lost of a semaphore": lambda callback: Semaphore("renderers", 2, on_lost=callback),
    "on_lost of an election": lambda callback: Election("leader", on_lost=callback),
    "on_elected": lambda callback: Election("leader", on_elected=callback),
    "on_lost of partitions": lambda callback: Partitions("queues", 2, on_lost=callback),
    "on_gained": lambda callback: Partitions("queues", 2, on_gained=callback),
}


@pytest.fixture(autouse=True)
def isolated(own_schedules: None) -> Iterator[None]:
    with isolate():
        yield


async def report(*_: object) -> None: ...


def wrapped_report() -> object:
    """What a decorator that knows nothing of async makes of `report`."""
    return report()


def rows() -> Iterator[int]:
    yield 1


@pytest.mark.parametrize("guard", GUARDS)
def test_coroutine_does_not_escape_from_its_guard(guard: str) -> None:
    with pytest.raises(TypeError, match=r"report\(\) was not run"):
        GUARDS[guard](wrapped_report)()


def test_once_does_not_count_a_body_that_never_ran() -> None:
    functions: list[Callable[[], object]] = [report, rows]
    for function in functions:
        with pytest.raises(TypeError):
            once("report").run(function)
    assert not once("report").done()


@pytest.mark.parametrize("block", BLOCKS)
def test_error_for_a_generator_names_a_block_that_streams(block):
    def chunks():
        with BLOCKS[block]() as held:
            if held:
                yield from "ab"

    with pytest.raises(TypeError, match=r"a `with.* block inside the generator"):
        BLOCKS[block]()(rows)()
    stream = chunks()
    assert next(stream) == "a"
    assert leases(get_backend())
    assert list(stream) == ["b"]
    assert not leases(get_backend())


@pytest.mark.parametrize("block", BLOCKS)
async def test_error_for_an_async_generator_names_a_block_that_streams(block):
    async def chunks():
        async with BLOCKS[block]() as held:
            if held:
                yield "a"
                yield "b"

    with pytest.raises(TypeError, match=r"`async with` block inside the generator"):
        BLOCKS[block]()(chunks)()
    stream = chunks()
    assert await anext(stream) == "a"
    assert leases(get_backend())
    assert [chunk async for chunk in stream] == ["b"]
    assert not leases(get_backend())


def test_error_of_once_for_a_generator_says_to_test_the_turn():
    with pytest.raises(TypeError, match="if turn:"):
        once("report").run(rows)


def test_error_of_a_transaction_for_a_generator_names_a_form_that_streams():
    def chunks():
        while True:
            yield transaction(lambda: Counter("sent").increment())()

    with pytest.raises(TypeError, match="let the generator call a decorated function"):
        transaction(chunks)
    next(chunks())
    assert Counter("sent").get() == 1


def test_generator_cannot_be_scheduled() -> None:
    with pytest.raises(TypeError, match="is a generator"):
        schedule(every=60)(rows)


@pytest.mark.parametrize("option", CALLBACKS)
@pytest.mark.parametrize("callback", [report, "stop"], ids=["async", "text"])
def test_callback_that_would_never_run_is_refused(option: str, callback: object) -> None:
    with pytest.raises(TypeError, match=option.partition(" ")[0]):
        CALLBACKS[option](callback)


def test_change_callback_that_returns_a_coroutine_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    counter = Counter("watched")
    with counter.on_change(lambda change: report()):
        counter.increment()
        wait_until(lambda: "report() was not run" in caplog.text, "the log line", PATIENCE)


def test_partition_is_not_kept_for_a_worker_that_never_started(caplog: pytest.LogCaptureFixture) -> None:
    tokens = []

    def on_gained(partition: int, term: Any) -> object:
        tokens.append(term.token)
        return report()

    with Partitions("queues", 1, on_gained=on_gained):
        wait_until(lambda: len(set(tokens)) > 1, "the partition to be released and taken again", PATIENCE)
    assert "report() was not run" in caplog.text
