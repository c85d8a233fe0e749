"""Pipelines the concurrent calls of an event loop: they share one write to the socket, on one connection.

Each call keeps its own deadline, and can be cancelled alone. A call that has ended before the write is never sent.

A broken connection loses the replies of all calls of a write. Reads and lease commands are then sent again. A change
must find its idempotency key, so it shares a write only if it stores one, and if no other task is about to push that
key out of the entry's ring (`retry.py`).
"""

import asyncio
import time
from collections.abc import Sequence
from contextvars import Context
from copy import copy
from dataclasses import dataclass
from typing import Any, Final

from dref_django.core.commands import CHANGES, MUTATIONS, Add, Append, Command, Scan, ScanLeases, Write

lazy from .pools import LoopPool

LARGEST_WRITE: Final = 16 * 1024
"""Maximum bytes of a shared write. Redis reads that much at once, and runs it before it serves another connection."""


class Claim:
    """Registers the names that one batch is changing, and decides whether it may be pipelined with other batches.
    `changing` counts the writes in progress for each name."""

    __slots__ = ("_changing", "_is_fit", "_names")

    def __init__(self, changing: dict[str, int], commands: Sequence[Command]) -> None:
        self._changing = changing
        self._names = [command.name for command in commands if isinstance(command, MUTATIONS)]
        if self._names:
            self._is_fit = len(commands) == 1 and _stores_its_key(commands[0])
        else:
            self._is_fit = not isinstance(commands[0], (*CHANGES, Scan, ScanLeases))
        for name in self._names:
            changing[name] = changing.get(name, 0) + 1

    def may_share(self) -> bool:
        return self._is_fit and (not self._names or self._changing[self._names[0]] == 1)

    def release(self) -> None:
        for name in self._names:
            self._changing[name] -= 1
            if not self._changing[name]:
                del self._changing[name]


def _stores_its_key(command: Command) -> bool:
    """Whether `command` is an `Add`, an `Append` or an unconditional `Write`, and has an idempotency key. A change
    whose condition fails stores no key."""
    if isinstance(command, Write):
        return command.expect is None and bool(command.op)
    return isinstance(command, (Add, Append)) and bool(command.op)


@dataclass(slots=True)
class _SharedCall:
    payload: bytes
    count: int
    deadline: float
    claim: Claim
    replies: asyncio.Future[list[Any] | None]
    is_sent: bool = False


class SharedWrite:
    """Sends Redis requests from one event loop iteration in one socket write. It has its own task, so that no caller
    depends on another."""

    def __init__(self, pool: LoopPool) -> None:
        self._pool = pool
        self._calls: list[_SharedCall] = []
        self._size = 0
        self._is_open = True
        self._loop = asyncio.get_running_loop()
        self._task = asyncio.Task(self._send(), context=Context())  # a task factory might start it at once
        self._task.add_done_callback(self._fail_the_rest)

    def has_room(self, payload: bytes) -> bool:
        return self._is_open and self._size + len(payload) <= LARGEST_WRITE

    async def exchange(self, payload: bytes, count: int, deadline: float, claim: Claim) -> list[Any] | None:
        """Adds a call to the pipeline and returns its replies.

        Returns None if nothing was sent, because `claim` no longer allows pipelining. The caller must then send the
        call separately.
        """
        call = _SharedCall(payload, count, deadline, claim, self._loop.create_future())
        self._calls.append(call)
        self._size += len(payload)
        timer = self._loop.call_later(deadline - time.monotonic(), self._expire, call)
        try:
            return await call.replies
        except asyncio.CancelledError:
            self._end_if_unwanted()
            raise
        finally:
            timer.cancel()

    def _expire(self, call: _SharedCall) -> None:
        if not call.replies.done():
            call.replies.set_exception(self._pool.unanswered(call.is_sent))
            self._end_if_unwanted()

    def _end_if_unwanted(self) -> None:
        if all(call.replies.done() for call in self._calls):
            self._is_open = False
            self._task.cancel()

    async def _send(self) -> None:
        self._is_open = False  # later calls must not wait for this connection: opening it may hang
        connection = await self._pool.take(max(call.deadline for call in self._calls))
        now = time.monotonic()
        for call in self._calls:
            if call.replies.done() or call.deadline <= now:
                continue
            if call.claim.may_share():
                call.is_sent = True
            else:
                call.replies.set_result(None)
        sent = [call for call in self._calls if call.is_sent]
        payload = b"".join([call.payload for call in sent])
        deadline = max((call.deadline for call in sent), default=now + 1)
        # Replies are handed out only when all are there: a missing or surplus one would shift them between calls.
        replies = await self._pool.use(connection, payload, sum(call.count for call in sent), deadline)
        start = 0
        for call in sent:
            if not call.replies.done():
                call.replies.set_result(replies[start : start + call.count])
            start += call.count

    def _fail_the_rest(self, task: asyncio.Task[None]) -> None:
        self._is_open = False
        error = None if task.cancelled() else task.exception()
        was_sent = any(call.is_sent for call in self._calls)
        for call in self._calls:
            if call.replies.done():
                continue
            if error is None or call.is_sent != was_sent:
                call.replies.set_exception(self._pool.unanswered(call.is_sent))
            else:
                own = copy(error)  # each caller adds its own traceback
                own.__cause__ = error.__cause__
                call.replies.set_exception(own)
