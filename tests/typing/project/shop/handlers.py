"""Consumers of a log, as the documentation shows them."""

from datetime import timedelta
from typing import assert_type

from dref_django import Event
from dref_django.logs.consumers.testing import consume

from .logs import OrderPaid, orders


@orders.consumer("billing", atomic=True, start="oldest", time_limit=timedelta(minutes=1))
def bill(event: Event[OrderPaid]) -> int:
    return event.value.order


@orders.consumer("mail", tries=5, formerly="letters")
async def mail(event: Event[OrderPaid]) -> None: ...


def shout(event: Event[str]) -> None: ...


async def use(event: Event[OrderPaid]) -> None:
    assert_type(bill(event), int)
    await mail(event)
    assert_type(consume(bill) + consume(orders), int)
    orders.consumer("shout")(shout)  # error: mypy pyright
    orders.consumer("late", start="latest")  # error: mypy pyright
