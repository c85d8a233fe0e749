"""Keeps a handler's database connections open while events wait: connecting costs several times as much as an event."""

import asyncio
from collections.abc import Awaitable
from contextvars import Context, copy_context
from typing import Any

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.db import close_old_connections, connections

from dref_django.core.concurrency.jobs import await_job


def close_broken() -> None:
    """Closes this thread's database connections that are unusable, or that a handler has left in a transaction."""
    for each in connections.all(initialized_only=True):
        if each.connection is None:
            continue
        if each.autocommit != each.settings_dict["AUTOCOMMIT"] or not each.is_usable():
            each.close()


class Connections:
    """Manages the database connections of a worker's thread, and of the thread on which its async handler queries."""

    def __init__(self) -> None:
        self._loop = asyncio.Runner()  # one for all events, since clients that handlers keep are bound to it
        self._thread = ThreadSensitiveContext()
        self._context: Context | None = None  # in which `_thread` is entered

    def run(self, job: Awaitable[Any]) -> object:
        """Runs an async handler to its end. Until `release()`, all such handlers run their queries on one thread."""
        if self._context is None:
            self._context = copy_context()
            self._loop.run(self._thread.__aenter__(), context=self._context)  # type: ignore[no-untyped-call]
        return self._loop.run(await_job(job, close_broken), context=self._context.copy())

    def release(self) -> None:
        """Closes old database connections as Django does after a request, and ends the thread for async queries."""
        close_old_connections()
        context, self._context = self._context, None
        if context is not None:
            self._loop.run(self._end_thread(), context=context)

    def close(self) -> None:
        self.release()
        self._loop.close()
        connections.close_all()

    async def _end_thread(self) -> None:
        try:
            await sync_to_async(connections.close_all)()
        finally:
            await self._thread.__aexit__(None, None, None)  # type: ignore[no-untyped-call]
