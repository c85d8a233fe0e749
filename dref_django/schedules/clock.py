"""The clock of a backend's server. All hosts use it for schedules instead of their own clocks."""

from datetime import datetime, timedelta
from typing import Final

from dref_django.backends.base import Backend
from dref_django.backends.flows import server_time

from .timetable import EPOCH

MEASURE_EVERY: Final = 60.0
"""Seconds after which the offset is measured again, since even monotonic clocks drift."""


class BackendClock:
    """Estimates the backend's time from this host's monotonic clock and a regularly measured offset."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._monotonic = backend.clock.monotonic
        self.measure()

    def now(self) -> datetime:
        return EPOCH + timedelta(seconds=self._offset + self._monotonic())

    def is_old(self) -> bool:
        return self._monotonic() - self._measured > MEASURE_EVERY

    def measure(self) -> None:
        """Measures the offset from the server's clock. The reply's delay makes this clock slightly late, not early."""
        time = server_time(self._backend)
        self._measured = self._monotonic()
        self._offset = time / 1e6 - self._measured
