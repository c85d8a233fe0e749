"""Streams the changes of one live column to a project's own code. The streams share their queries with live pages."""

import asyncio
from copy import deepcopy
from typing import Any, Self

from dref_django import backends
from dref_django.core import event_loop
from dref_django.exceptions import InvalidName, Unavailable
from dref_django.live.protocol.frames import WatchedName
from dref_django.live.sources.columns import cell_of, schema_now
from dref_django.streams.change import Change, RawChange

from . import column_reader
from .fanout import Fanout, fanout_of


class ColumnStream:
    """Streams the changes of a live column, with `async with` and `async for`. A slow reader gets only the newest."""

    def __init__(self, name: str) -> None:
        cell = cell_of(name)
        if cell is None or cell.table.route is not None:  # nothing here could ask the policy about a route's row
            raise InvalidName(
                f"{name!r} is not a live column. The name must have the form 'dref.column:shop.ticket.7.status', "
                "and track(live=...) must list the column."
            )
        # Without a schema in its name, the query would use that of the previous one.
        if bool(cell.table.schema) != bool(schema_now(cell.table.alias)):
            raise InvalidName(
                f"{name!r}: with django-tenants, and only then, the name must include the schema, "
                "as in 'dref.column:@acme/shop.ticket.7.status'."
            )
        self._name = name
        self._cell = cell
        self._fanout: Fanout | None = None
        self._newest: RawChange | None = None
        self._has_news = asyncio.Event()

    async def __aenter__(self) -> Self:
        if self._fanout is None:
            backend = backends.get_backend(self._cell.table.counter.using)
            fanout = fanout_of(backend, asyncio.get_running_loop())
            if not fanout.columns.has_room([self._cell]):
                raise Unavailable(f"{self._name!r}: one process can watch at most {column_reader.MAX_ROWS} rows.")
            event_loop.get_loop()  # first: if it cannot start, nobody closes this stream
            fanout.join(self)
            fanout.watch(self, name=self._name)
            self._fanout = fanout
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self.close()

    def close(self) -> None:
        if self._fanout is not None:
            self._fanout.unwatch(self, name=self._name)
            self._fanout.leave(self)
            self._fanout = None
        self._has_news.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change[Any]:
        await self._has_news.wait()
        if self._fanout is None or self._newest is None:
            raise StopAsyncIteration
        self._has_news.clear()
        return Change(self._newest, _value_of, gap=False)

    # --- called by the fan-out ----------------------------------------------------------------------------------

    def mark(self, entry: WatchedName) -> None:
        if entry.raw is not self._newest:
            self._newest = entry.raw
            self._has_news.set()

    def tell_staleness(self) -> None:
        """Does nothing, because a `Change` cannot say that it is late. Logging and health checks report delays."""

    def end(self) -> None:
        self.close()


def _value_of(name: str, data: Any) -> Any:
    if data is None:
        return None
    return deepcopy(data.value)  # other consumers get the same JSON
