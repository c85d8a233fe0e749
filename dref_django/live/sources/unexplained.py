"""Tells the blocks on one parent's rows about the commits whose parents are unknown (`tracking/parents.py`).

Pages watch "dref.changed:<explained count>". Its value is that of the model's counter (`changed.py`), with a `mark`.
It is sent only when the mark changes.
"""

import asyncio

from django.utils.crypto import salted_hmac

from dref_django.backends.base import Backend
from dref_django.backends.settings import is_configured
from dref_django.core.commands import Read, Reply
from dref_django.core.names import tracked_counter_of
from dref_django.exceptions import DRefError
from dref_django.tracking.parents import is_explained_count

from .changed import ChangeSource, changed_of


def unexplained_of(name: str) -> str | None:
    """Returns the stored name of the explained count that a watched name is about, or None."""
    stored = changed_of(name)
    return stored if stored and is_explained_count(stored) else None


def mark_of(name: str, counter: Reply, explained: Reply) -> int:
    """Returns a number that changes with each commit whose parents are unknown. Read both replies in one batch.

    `name` is that of the explained count. The number is the same for all pages, so that they can share a rendering,
    and nobody can tell the next one.
    """
    text = f"{name} {_count_in(counter) - _count_in(explained)}"
    return int.from_bytes(salted_hmac("dref_django.live.unexplained", text, algorithm="sha256").digest()[:6])


def _count_in(reply: Reply) -> int:
    return reply.data if isinstance(reply.data, int) else 0


class UnexplainedSource(ChangeSource):
    """Watches a tracked model's counter, and sends only those versions that have changed the mark."""

    def __init__(self, name: str, backend: Backend) -> None:
        super().__init__(name, backend)
        self._explained = self._ref
        self._ref = tracked_counter_of(self._explained)
        self._backend = backend
        self._mark: int | None = None
        self._reported = 0, 0
        """The version and the cause that pages were sent with the mark."""
        self._unchecked: tuple[int, int] | None = None
        """The newest version and its cause, until the mark is read for them."""
        self._task: asyncio.Task[None] | None = None

    def _report(self, version: int, cause: int) -> None:
        self._unchecked = version, cause
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._check_newest())

    async def _check_newest(self) -> None:
        while self._unchecked is not None and not self._is_closed:
            version, cause = self._unchecked
            self._unchecked = None
            mark, stored_version = await self._read_mark()
            if stored_version > version:  # the mark is newer than the notification
                version = cause = stored_version
            is_echo_after_all = version == self._reported[0] and cause != self._reported[1]
            if mark is None or mark != self._mark or is_echo_after_all:
                self._mark = mark
                self._reported = version, cause
                value = {"version": version, "cause": cause, "pages": len(self._receiver.outboxes), "mark": mark}
                self._receiver.push(self._value.change_to(value))

    async def _read_mark(self) -> tuple[int | None, int]:
        """Returns the mark and the counter's version. Without a mark, each version refreshes the pages."""
        if not is_configured():  # the counter misses the commits of other processes
            return None, 0
        try:
            # Not from notifications: the two entries of one commit arrive separately.
            counter, explained = await self._backend.aexecute([Read(self._ref), Read(self._explained)])
        except DRefError:
            return None, 0
        return mark_of(self._explained, counter, explained), counter.version
