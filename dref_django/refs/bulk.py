"""Changes stored values in batches, as for saves, deletions, renames, pruning, migrations and restores.

Every other change passes its ref's executor, with the guards of `BaseRef._executor`. Here the caller chooses the names.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, groupby
from typing import Final

from dref_django.core.commands import Add, Check, Delete, Expire, Reply, Status, Write, in_batches
from dref_django.exceptions import DRefError
from dref_django.streams.hub import get_hub
lazy from dref_django.backends.base import Backend

BATCH: Final = 250
"""The most commands in one batch. The server does nothing else meanwhile, or keeps their rows locked.

It is even, so that pairs of deletions stay together.
"""

type Change = Add | Check | Delete | Expire | Write


def apply(backend: Backend, batch: Sequence[Change]) -> list[Reply]:
    """Sends one atomic batch, updates the near cache, and returns the replies. Its names must share a slot."""
    replies = backend.execute(batch)
    if not backend.is_joined():  # uncommitted values must not enter the near cache
        for command, reply in zip(batch, replies, strict=True):
            show_in_process(backend, command, reply)
    return replies


def try_apply(backend: Backend, batch: Sequence[Change]) -> bool:
    """Works like `apply`, but returns whether the batch was applied."""
    return all(reply.status is Status.APPLIED for reply in apply(backend, batch))


def batches_applied[C: Change](backend: Backend, commands: Iterable[C]) -> Iterator[list[tuple[C, Reply]]]:
    """Applies any number of commands in atomic batches. Yields each batch's replies before it sends the next one."""
    by_slot: dict[object, list[C]] = {}
    for command in commands:
        by_slot.setdefault(backend.slot(command.name), []).append(command)
    for batch in batches(backend, chain.from_iterable(by_slot.values())):
        try:
            replies = apply(backend, batch)
        except DRefError as error:
            if type(error) is not DRefError or len({backend.slot(command.name) for command in batch}) == 1:
                raise
            # The backend has only now found that it is a Redis Cluster, and has sent nothing.
            yield from batches_applied(backend, batch)
        else:
            yield list(zip(batch, replies, strict=True))


def batches[C: Change](backend: Backend, commands: Iterable[C]) -> Iterator[list[C]]:
    """Splits changes of different names, in their order, into batches that are small enough and within one slot."""
    for _, together in groupby(commands, lambda command: backend.slot(command.name)):
        yield from in_batches(together, BATCH, size_of)


def size_of(command: Change) -> int:
    return len(command.data) if isinstance(command, Write) and isinstance(command.data, bytes) else 0


def show_in_process(backend: Backend, command: Change, reply: Reply) -> None:
    """Updates this process's near cache with a change, if it was applied, without waiting for the notification."""
    if reply.status is not Status.APPLIED:
        return
    if isinstance(command, Write) and isinstance(command.data, int | bytes):
        get_hub(backend).note(command.name, reply.version, command.data, reply.left)
    elif isinstance(command, Add):
        get_hub(backend).note(command.name, reply.version, reply.data, reply.left)
    elif isinstance(command, Delete):
        get_hub(backend).note(command.name, reply.version, None, None)
