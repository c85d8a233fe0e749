"""The queue in which a scheduler keeps its schedules, ordered by when each is due for a check."""

from datetime import datetime
from heapq import heappop, heappush
from typing import NamedTuple

from dref_django.core.concurrency.jitter import rng

from .timetable import EPOCH


class DueCheck(NamedTuple):
    at: datetime
    rank: float
    """A random number that orders checks with the same time. Hosts that claim in different orders rarely conflict."""
    name: str


class DueQueue:
    """A priority queue of schedule names, ordered by the time at which each must next be checked."""

    def __init__(self) -> None:
        self._by_name: dict[str, DueCheck] = {}
        self._heap: list[DueCheck] = []
        """A heap of the checks. Replaced checks stay in it until they come first or outnumber the current ones."""

    def __getitem__(self, name: str) -> datetime:
        return self._by_name[name].at if name in self._by_name else EPOCH

    def __setitem__(self, name: str, at: datetime) -> None:
        check = self._by_name[name] = DueCheck(at, rng.random(), name)
        heappush(self._heap, check)
        if len(self._heap) > 2 * len(self._by_name):
            self._heap = sorted(self._by_name.values())

    def first(self) -> datetime | None:
        while self._heap and self._heap[0] is not self._by_name[self._heap[0].name]:
            heappop(self._heap)
        return self._heap[0].at if self._heap else None

    def due(self, now: datetime, most: int) -> list[str]:
        """Returns the names of up to `most` schedules to check by `now`, longest overdue first.

        They stay due until the caller gives them a later time.
        """
        found: list[DueCheck] = []
        while len(found) < most and (at := self.first()) is not None and at <= now:
            found.append(heappop(self._heap))
        for check in found:
            heappush(self._heap, check)
        return [check.name for check in found]
