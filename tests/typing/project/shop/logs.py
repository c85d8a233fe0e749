"""Logs, as the documentation shows them."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, assert_type

from dref_django import Event, Log, Position


@dataclass
class OrderPaid:
    order: int


orders = Log("orders", type=OrderPaid, keep=100_000, ttl=timedelta(days=7))
notes = Log("notes", type=str | None)
assert_type(notes, Log[str | None])
assert_type(Log("anything"), Log[Any])


def pay(saved: str) -> list[Event[OrderPaid]]:
    assert_type(orders.append(OrderPaid(7)), Position)
    orders.on_commit().append(OrderPaid(7))
    orders.append(7)  # error: mypy pyright
    orders.on_commit().append("7")  # error: mypy pyright
    for event in orders.follow(after=saved, timeout=1):
        assert_type(event.value, OrderPaid)
    return orders.read(after=Position.parse(saved), limit=100)


async def bill() -> None:
    async with orders.afollow(last=0) as events:
        async for event in events:
            assert_type(event, Event[OrderPaid])
            assert_type(event.when, datetime)
    assert_type((await orders.ainfo()).first, Position | None)
