"""Calls with `floor=` or `ceiling=`, as the operation `add_within` of the linearizability checker's `Ref`."""

from dref_django import OutOfBounds
from tests.faults.linearizability.models import refused_at


def add_within(counter, amount, bound):
    try:
        if amount < 0:
            return counter.decrement(-amount, floor=bound)
        return counter.increment(amount, ceiling=bound)
    except OutOfBounds as error:
        return refused_at(error.value)


async def aadd_within(counter, amount, bound):
    try:
        if amount < 0:
            return await counter.adecrement(-amount, floor=bound)
        return await counter.aincrement(amount, ceiling=bound)
    except OutOfBounds as error:
        return refused_at(error.value)
