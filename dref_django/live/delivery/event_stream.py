"""The Server-Sent Events response. It holds no database connection while it waits, and ends with its request."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextvars import ContextVar
from functools import partial
from typing import Final

from asgiref.sync import sync_to_async
from django.db import connections
from django.db.backends.signals import connection_created
from django.http import StreamingHttpResponse

_on_connect: Final[ContextVar[Callable[[], object] | None]] = ContextVar("dref_on_connect", default=None)
"""A callback that tells the stream when code it has called, such as an async policy, connects to a database."""


def event_stream(texts: AsyncIterator[str]) -> StreamingHttpResponse:
    """Returns a Server-Sent Events response whose headers ask for no buffering. Call it in the server's loop."""
    response = StreamingHttpResponse(_Content(texts), content_type="text/event-stream")
    response["Cache-Control"] = "no-store"
    response["X-Accel-Buffering"] = "no"  # nginx
    response["Content-Encoding"] = "identity"  # GZipMiddleware would keep a compressor for each open page
    return response


class _Content:
    """The body of an event stream, which closes the request's database connections whenever they have been used.

    Django gives each request a thread, and would close that thread's connections only when the response ends.
    """

    def __init__(self, texts: AsyncIterator[str]) -> None:
        self._texts = texts
        self._loop = asyncio.get_running_loop()
        self._events = self._run()

    def __aiter__(self) -> AsyncIterator[str]:
        return self._events

    def close(self) -> None:
        """Closes the body's generator, which a disconnect during a send leaves open. Django calls this in a thread."""
        _soon(self._loop, lambda: self._loop.create_task(self._end()))

    async def _end(self) -> None:
        with contextlib.suppress(RuntimeError):  # it is running, and whoever runs it ends it
            await self._events.aclose()

    async def _run(self) -> AsyncGenerator[str]:
        # Not in the view: on its way out the response passes middleware that may connect again.
        await sync_to_async(_close_connections)()
        connected = asyncio.Event()
        _on_connect.set(partial(_soon, self._loop, connected.set))
        closer = self._loop.create_task(_close_after_use(connected))
        try:
            async for text in self._texts:
                yield text
        finally:
            closer.cancel()
            if isinstance(self._texts, AsyncGenerator):
                await self._texts.aclose()


async def _close_after_use(connected: asyncio.Event) -> None:
    while await connected.wait():
        connected.clear()
        await sync_to_async(_close_connections)()  # the request has one thread, so this waits for the query


def _close_connections() -> None:
    for connection in connections.all(initialized_only=True):
        if not connection.in_atomic_block:  # that of a project's TestCase
            connection.close()


def _soon(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
    with contextlib.suppress(RuntimeError):  # the loop is closed, and the stream with it
        loop.call_soon_threadsafe(function)


def _connected(**_: object) -> None:
    if (tell := _on_connect.get()) is not None:
        tell()


connection_created.connect(_connected, dispatch_uid="dref_django.live")
