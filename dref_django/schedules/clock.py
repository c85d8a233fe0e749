"""The clock of a back end's server. All hosts use it for schedules instead of their own clocks."""

from __future__ import annotations

import secrets
from datetime import datetime, timedelta
from typing import Final

from dref_django.backends.base import Backend
from dref_django.core.commands import Acquire, Release

from .timetable import EPOCH

MEASURE_EVERY: Final = 60.0
"""Seconds after which the offset is measured again, since even monotonic clocks drift."""
TTL: Final = 1_000_000


class BackendClock:
    """Estimates the server's time from this host's monotonic clock and a regularly measured offset."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._monotonic = backend.clock.monotonic
        self.measure()

    def now(self) -> datetime:
        return EPOCH + timedelta(seconds=self._offset + self._monotonic())

    def is_old(self) -> bool:
        return self._monotonic() - self._measured > MEASURE_EVERY

    def measure(self) -> None:
        """The token of a new lease is the server's time, at some moment between the request and the reply.

        Taking it for the time of the reply makes this clock a little late, and never early.
        """
        name, owner = f"clock:{secrets.token_hex(8)}", f"{self._backend.node_id()}/clock"
        reply, _ = self._backend.execute([Acquire(name, owner, TTL), Release(name, owner)])
        self._measured = self._monotonic()
        self._offset = reply.token / 1e6 - self._measured
