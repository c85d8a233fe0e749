"""Locks and what stands on them, as the documentation shows them."""

from datetime import date
from typing import Any, assert_type

from dref_django import (
    Election,
    Lock,
    LockLost,
    LockTimeout,
    Partitions,
    Presence,
    ReadWriteLock,
    Semaphore,
    fence,
    lock,
    once,
)

from .models import Order

billing = Lock("billing", ttl=60)
prices = ReadWriteLock("price-list")
renderers = Semaphore("pdf-renderers", permits=4)


def ship(order: Order) -> int:
    with lock(order, timeout=5) as held:
        return held.token


@lock
def nightly(day: date) -> str:
    return str(day)


@lock("imports", timeout=0)
def imported(path: str) -> int:
    return len(path)


@lock("nightly-report", timeout=0, otherwise="skip")
def report() -> str:
    return "done"


@lock("nightly-report", otherwise="skip")
async def areport() -> str:
    return "done"


@renderers
def render(page: int) -> bytes:
    return bytes(page)


@Semaphore("thumbnails", 2, timeout=0, otherwise="skip")
def thumbnail(page: int) -> bytes:
    return bytes(page)


@prices.read(otherwise="skip")
def price() -> int:
    return 5


@once("daily-report", key=date.today)
def daily_report() -> str:
    return "sent"


@once("daily-mail", key=date.today)
async def daily_mail() -> str:
    return "sent"


def use(guard: Lock) -> None:
    assert_type(nightly(date(2026, 1, 2)), str)
    assert_type(imported("a"), int)
    assert_type(report(), str | None)
    assert_type(render(3), bytes)
    assert_type(thumbnail(3), bytes | None)
    assert_type(price(), int | None)
    assert_type(daily_report(), str | None)
    with guard as held, fence(held):
        held.check()
        assert_type(held.token, int)
        Order.objects.filter(state="new").update(state="billed")
    with prices.write(timeout=10) as writing:
        print(writing.token)
    try:
        handle = billing.acquire(timeout=1)
        billing.release(handle)
    except (LockTimeout, LockLost) as error:
        print(error)


async def ause() -> None:
    assert_type(await areport(), str | None)
    assert_type(await daily_mail(), str | None)
    async with billing as held:
        print(held.remaining())
    async with renderers:
        pass


def lead() -> None:
    election = Election("scheduler", metadata={"version": "1.4"})
    with election.lead(timeout=None) as term:
        term.check()
    leader = election.leader()
    if leader is not None:
        print(leader.token, leader.identity)
    for each in election.observe(timeout=0.1):
        print(each)


def gained(partition: int, term: Any) -> None: ...


def lost(partition: int) -> None: ...


def work() -> None:
    with Partitions("orders", count=8, on_gained=gained, on_lost=lost) as mine:
        assert_type(mine.owned, frozenset[int])
    room = Presence("room-1")
    room.join("alice", {"name": "Alice"})
    assert_type(room.count(), int)
    with room.changes(timeout=1) as changes:
        print(next(changes).members)


def without_annotations(event):  # type: ignore[no-untyped-def]
    with lock(event, at_most="5m") as held:
        held.check()
    with lock(event) as held:
        held.check()


@lock(lambda order: order, timeout=10)
def cancel(order: Order) -> int:
    return 1


def first_guesses() -> None:
    assert_type(cancel(Order()), int)
    Lock("billing", blocking=False)  # error: mypy pyright
    billing.acquire(blocking=False)  # error: mypy pyright
