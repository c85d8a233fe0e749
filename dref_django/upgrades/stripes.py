"""Merges the stripes (partial sums) of an old counter into its main entry, exactly once.

`Counter("views", stripes=16)` once stored its value as the sum of `views` and `views#1` to `views#15`. One atomic step
deletes the stripes and adds their sum.

On a Redis Cluster they lie in different slots, so each stripe takes three steps. Any process may repeat or continue
them at any time:

1. In the stripe's slot: set the stripe to 0, and add its value to a record of what it has *sent*.
2. In the counter's slot: add *sent* minus *received* to the counter, and set *received* to *sent*.
3. Delete the stripe. Until then it shows that there is work left.

Both records stay. Without them, a process that was frozen before step 2 would add the value again.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from dref_django.backends.base import Backend
from dref_django.backends.flows import Flow
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core.commands import INT_MAX, INT_MIN, Add, Command, Delete, Read, Reply, Status, Write
from dref_django.core.names import COPIED_SUFFIX, GROUP_SEPARATOR, is_reserved
from dref_django.exceptions import Conflict, CounterOverflow, OutcomeUnknown, Unavailable, WrongKind

MAX_STRIPES: Final = 1024
TRIES: Final = 100
_STRIPE: Final = re.compile(r"(.+)#([1-9][0-9]{0,3})")


def stripes_of(name: str, count: int) -> list[str]:
    """Returns the names of a counter's extra entries in old releases, from "name#1" up to stripe `count` - 1."""
    return [f"{name}#{number}" for number in range(1, count)]


def counter_of(name: str) -> str | None:
    """Returns the counter's name if `name` looks like one of its stripes, such as "views#3"; else None."""
    match = _STRIPE.fullmatch(name)
    return match[1] if match and int(match[2]) < MAX_STRIPES and not is_reserved(name) else None


def add_up(backend: Backend, name: str, count: int, default: int) -> Flow[Reply]:
    """Moves the values of `count` stripes into their counter. Returns the reply to a read of the counter after that."""
    for _ in range(TRIES):
        stripes = yield from stored(stripes_of(name, count))
        if not stripes:
            reply: Reply = yield Read(name)
            return reply
        near = {stripe: read for stripe, read in stripes.items() if backend.slot(stripe) == backend.slot(name)}
        if near:
            yield from _move_at_once(name, default, near)
        for stripe, read in stripes.items():
            if stripe not in near:
                yield from _move_between_slots(name, default, stripe, read)
    raise Conflict(f"The stripes of {name!r} keep changing. Nothing is lost; stop the processes of the old release.")


def stored(names: Iterable[str]) -> Flow[dict[str, Reply]]:
    """Reads the entries with these names, and returns the replies for those that hold an integer, by name."""
    reads = [Read(name) for name in names]
    replies: Sequence[Reply] = (yield reads) if reads else ()
    return {read.name: reply for read, reply in zip(reads, replies, strict=True) if isinstance(reply.data, int)}


def _move_at_once(name: str, default: int, stripes: Mapping[str, Reply]) -> Flow[None]:
    deletes = [Delete(stripe, read.version, new_idempotency_key()) for stripe, read in stripes.items()]
    yield from _step(name, *deletes, _add(name, sum(map(_number, stripes.values())), default))


def _move_between_slots(name: str, default: int, stripe: str, read: Reply) -> Flow[None]:
    """Moves a stripe's value into its counter in another Redis Cluster slot, in steps that are safe to repeat.

    Gives up if another process changes the same entries first; the caller then reads the stripe again.
    """
    sent_name, received_name = _record(stripe, "sent"), _record(name, "received" + stripe.removeprefix(name))
    version = read.version
    if read.data:
        empty = Write(stripe, 0, version, op=new_idempotency_key())
        if (emptied := (yield from _step(name, empty, _add(sent_name, _number(read), 0)))) is None:
            return
        version = emptied.version
    received: Reply = yield Read(received_name)
    sent: Reply = yield Read(sent_name)  # read second, so that it is not older than `received`
    if missing := _number(sent) - _number(received):
        receipt = Write(received_name, _number(sent), received.expected_version, op=new_idempotency_key())
        if (yield from _step(name, receipt, _add(name, missing, default))) is None:
            return
    yield from _step(name, Delete(stripe, version, new_idempotency_key()))


def _step(name: str, *commands: Command) -> Flow[Reply | None]:
    """Applies the commands atomically. Returns the first reply, or None after a conflict."""
    try:
        replies: list[Reply] = yield list(commands)
    except OutcomeUnknown as error:  # not passed on: the caller's own change was certainly not made
        raise Unavailable(f"Adding up the stripes of {name!r} was interrupted. Nothing is lost; try again.") from error
    statuses = {reply.status for reply in replies}
    if Status.OVERFLOW in statuses:
        raise _overflow(name)
    if Status.WRONG_KIND in statuses:
        raise WrongKind(f"{name!r} holds something other than an integer, so its stripes cannot be added to it.")
    return replies[0] if statuses == {Status.APPLIED} else None


def _add(name: str, amount: int, default: int) -> Add:
    if not INT_MIN <= amount <= INT_MAX:
        raise _overflow(name)
    return Add(name, amount, default, new_idempotency_key())


def _overflow(name: str) -> CounterOverflow:
    return CounterOverflow(f"The sum of {name!r} and its stripes does not fit in 64 bits. Nothing is lost.")


def _record(name: str, what: str) -> str:
    """Returns the name of the entry that sums what a stripe has sent to its counter, or what the counter has received.

    It is in the slot of `name`. Its suffix hides it from users, also in processes of the previous release.
    """
    return name + GROUP_SEPARATOR + what + COPIED_SUFFIX


def _number(reply: Reply) -> int:
    return reply.data if isinstance(reply.data, int) else 0
