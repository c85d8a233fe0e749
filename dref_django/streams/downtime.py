"""Lets reads of rows fail immediately during a known outage, so that they do not occupy the site's workers.

This is a circuit breaker. After a failed read, a background task keeps asking the server. If it has no answer `TIMEOUT`
seconds after that read began, the outage is known. Until then reads wait as usual, and so survive a short failover.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from dref_django.backends.base import Backend
from dref_django.backends.retry import LONGEST_PAUSE
from dref_django.core import event_loop
from dref_django.core.clock import clock
from dref_django.core.commands import Read
from dref_django.core.concurrency.futures import Future
from dref_django.core.concurrency.mutex import new_mutex
from dref_django.core.process import lifecycle
from dref_django.exceptions import Unavailable, Unsupported


class Outage(NamedTuple):
    since: float
    reason: str
    probe: Future[None]
    """Done when the server has answered, which ends the outage."""


class Downtime:
    """The outages of one backend, by shard. For any thread."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._mutex = new_mutex()
        self._outages: dict[object, Outage] = {}

    @contextmanager
    def reading(self, names: Collection[str]) -> Iterator[None]:
        """A block that reads these names. During a known outage, it raises `Unavailable` instead of running."""
        self._raise_if_down(names)
        began = clock()
        try:
            yield
        except Unavailable as error:
            self.record_failure(names, error, began)
            raise

    def record_failure(self, names: Collection[str], error: Exception, began: float) -> None:
        """Starts to probe the servers of these names. `began` is the `clock()` time of the failed read."""
        if isinstance(error, Unsupported) or lifecycle.is_exiting():
            return
        by_shard = {self._backend.shard(name): name for name in names}
        with self._mutex:
            for shard, name in by_shard.items():
                outage = self._outages.get(shard)
                if outage is None or outage.probe.done():
                    self._outages[shard] = Outage(began, str(error), event_loop.submit(self._probe(name)))

    def close(self) -> None:
        for outage in list(self._outages.values()):
            outage.probe.cancel()

    def _raise_if_down(self, names: Collection[str]) -> None:
        backend = self._backend
        patience = backend.params.timeout - LONGEST_PAUSE  # a read gives up when it has no time for another pause
        for shard, outage in list(self._outages.items()):
            seconds = clock() - outage.since
            # A joined transaction reads through Django's connection, which may work although ours do not.
            if outage.probe.done() or seconds < patience or backend.is_joined():
                continue
            if any(backend.shard(name) == shard for name in names):
                raise Unavailable(
                    f"The backend {backend.params.alias!r} has not responded for {seconds:.0f} s, so this read did "
                    f"not wait for it. The first error was: {outage.reason}"
                )

    async def _probe(self, name: str) -> None:
        """Does not rely on the hub's listener, which may stay disconnected while commands work."""
        while True:
            try:
                await self._backend.aexecute([Read(name)])
                return
            except Unsupported:
                return
            except Unavailable:
                await asyncio.sleep(LONGEST_PAUSE)
