"""A clock for leases and values that stands still, in several processes, until the test moves it."""

import mmap
import time
from pathlib import Path

from dref_django import backends
from dref_django.testing import ManualClock

AHEAD = 86_400_000_000
"""Microseconds. A new Raft leader extends leases from its real time; that must not reach those of this clock."""


class SharedClock(ManualClock):
    """Keeps its time in a file. Other processes are not told of a move: they see it when they next look."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.path = path
        is_new = not path.exists()
        if is_new:
            path.write_bytes(bytes(16))
        with path.open("r+b") as file:
            self._start_and_passed = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        if is_new:
            self._start_and_passed[0] = time.time_ns() // 1000 + AHEAD

    def now(self) -> int:
        return sum(self._start_and_passed)

    def monotonic(self) -> float:
        return self._start_and_passed[1] / 1e6

    def advance(self, seconds: float, *, announce: bool = True) -> None:
        """Renews what is due in this process and wakes its waiters. Without `announce` they must notice it."""
        self._start_and_passed[1] += round(seconds * 1e6)
        if announce:
            super().advance(seconds)

    def followed_by(self, program: str) -> str:
        """The program of a `Child`, on this clock."""
        return f"from {__name__} import follow\nfollow({str(self.path)!r})\n{program}"


def follow(path: str) -> None:
    """Puts the default backend on the clock in this file. Call it before the first use."""
    backends.get_backend().clock = SharedClock(Path(path))
