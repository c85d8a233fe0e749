"""Refs of every kind, as the documentation shows them."""

from dataclasses import dataclass
from typing import Any, Literal, assert_type

from django.dispatch import receiver

from dref_django import (
    BufferedCounter,
    Change,
    Conflict,
    Counter,
    CounterOverflow,
    DRef,
    DRefError,
    Flag,
    InvalidName,
    InvalidValue,
    NotFound,
    OutcomeUnknown,
    OutOfBounds,
    Unavailable,
    Unsupported,
    ValueTooLarge,
    WrongKind,
    join_transaction,
    start,
    transaction,
    watch,
)
from dref_django.refs.history import acting
from dref_django.signals import dref_changed


@dataclass
class Limits:
    beta: bool = False
    percent: int = 0


visits = Counter("visits")
clicks = Counter("clicks", flush_interval=0.5)
maintenance = Flag("maintenance", history=10)
limits = DRef("limits", default=Limits())
settings: DRef[dict[str, Any]] = DRef("settings", default=dict)
queue = DRef("queue", default=list, type=list[str], codec="json", group="shop")
names = DRef("names", default=lambda: ["ada"])
later: DRef[list[str]] = DRef("later", list)
anything = DRef[object]("anything")
greeting = DRef("greeting", type=str)
perhaps = DRef("perhaps", default=None, type=Limits | None)
assert_type(perhaps, DRef[Limits | None])
assert_type(DRef("motto", default="Welcome", type=str | None), DRef[str | None])
assert_type(DRef("theme", default="dark", type=Literal["light", "dark"]), DRef[Literal["light", "dark"]])
one_price: DRef[float] = DRef("price", default=0.5)


class Features:
    checkout = Flag()
    visitors = Counter()
    rollout = DRef(default=0, type=int)


def types() -> None:
    assert_type(visits, Counter)
    assert_type(clicks, BufferedCounter)
    assert_type(queue.get(), list[str])
    assert_type(names.get(), list[str])
    assert_type(limits.get(), Limits)
    assert_type(greeting.get(), str)
    assert_type(perhaps.get(), Limits | None)
    assert_type(Features.rollout.get(), int)


def read() -> str:
    assert_type(visits.increment(), int)
    try:
        assert_type(visits.increment(ceiling=100, ttl="1h"), int)
        assert_type(visits.decrement(floor=0), int)
    except OutOfBounds as refusal:
        assert_type(refusal.value, int)
    assert_type(visits.value, int)
    assert_type(clicks.get(), int)
    clicks.increment()
    assert_type(maintenance.toggle(), bool)
    assert_type(maintenance.peek(), bool)
    assert_type(settings.get(max_staleness=1.0), dict[str, Any])
    assert_type(limits.update(lambda now: Limits(now.beta, now.percent + 5)), Limits)
    assert_type(limits.modify(lambda now: (now.percent, Limits())), int)
    assert_type(queue.compare_and_set([], ["a"]), bool)
    if not Features.checkout.peek():
        return "old"
    with limits.edit() as draft:
        draft.value.percent = 50
    with acting("nightly import"):
        maintenance.set(maintenance.history()[0].old is True)
    maintenance.roll_out(percent=10, groups=["beta"], where={"country": ["at", "de"]}, until=None)
    assert_type(maintenance.on(7), bool)
    assert_type(maintenance.variant({"key": 7}), str | None)
    return "new"


async def aread() -> None:
    assert_type(await visits.aincrement(2), int)
    assert_type(await queue.aget(), list[str])
    assert_type(await maintenance.atoggle(), bool)
    await limits.aupdate(lambda now: Limits(now.beta, 5))
    async with limits.changes() as stream:
        async for change in stream:
            assert_type(change, Change[Limits])


@limits.on_change
def limits_changed(change: Change[Limits]) -> None:
    print(change.name, change.value.percent, change.version, change.deleted, change.gap)


@receiver(dref_changed, sender=maintenance)
def switched(sender: Flag, name: str, change: Change[bool], **kwargs: Any) -> None: ...


def watching() -> None:
    start()
    limits_changed.close()
    with watch("shop.*") as stream:
        for change in stream:
            print(change.value)
    with limits.changes(every=True, buffer=10) as changes:
        assert_type(next(changes), Change[Limits])


@transaction
def book(count: int) -> bool:
    return visits.decrement(count) > 0


@transaction(attempts=50)
async def abook(count: int) -> int:
    return await visits.adecrement(count)


def transactions() -> None:
    assert_type(book(3), bool)
    with transaction():
        visits.increment()
    with join_transaction():
        visits.increment()
    visits.on_commit().increment()
    queue.on_commit(robust=True).update(lambda now: [*now, "a"])
    maintenance.on_commit().toggle()
    clicks.on_commit().increment()


def errors() -> str:
    try:
        visits.set(2**62)
    except (Conflict, CounterOverflow, InvalidName, InvalidValue, NotFound, ValueTooLarge, WrongKind) as error:
        return str(error)
    except Unsupported, Unavailable, OutcomeUnknown:
        return "later"
    except DRefError:
        raise
    return ""
