"""Does joining a room cost more after many visits?

A room has six members. A page joins it and reads its members, as its first poll does. That is measured in a new room,
and in a room that 18,000 pages have visited and left. "first join" is a process's first `Presence.join()`, in a
store with those visits and in one without. The times are medians, and include the backend's server.

`python -m benchmarks.live.busy_room 1000` is a quick trial with 1,000 visits.
"""

import sys
import time
from collections import deque
from collections.abc import Callable
from itertools import count
from statistics import median
from typing import Final

from benchmarks import harness

VISITS: Final = 18_000
MEMBERS: Final = 6
SAMPLES: Final = 100
HEAD: Final = ("backend", "operation", "ms at first", "ms after the visits", "ratio of costs")


class Room:
    """A room with six open pages."""

    def __init__(self, alias: str, name: str) -> None:
        from dref_django import backends
        from dref_django.locks.presence.presence_visits import Visit

        self._alias = alias
        self._backend = backends.get_backend(alias)
        self._name = name
        self._numbers = count()
        self._visits: deque[Visit] = deque()
        for _ in range(MEMBERS):
            self.join()

    def join(self) -> None:
        from dref_django.backends.flows import drive
        from dref_django.locks.presence.presence_visits import Visit

        visit = Visit(self._name, f"tab-{next(self._numbers)}")
        assert drive(self._backend, visit.begin(visit.content("", {})))
        self._visits.append(visit)

    def leave(self) -> None:
        from dref_django.backends.flows import drive

        drive(self._backend, self._visits.popleft().end())

    def time_page(self) -> float:
        """Returns the seconds in which a page joins and reads the members. Then the oldest page leaves."""
        from dref_django import Presence

        began = time.perf_counter()
        self.join()
        members = Presence(self._name, using=self._alias).count()
        seconds = time.perf_counter() - began
        assert members == MEMBERS + 1
        self.leave()
        return seconds

    def time_first_join(self) -> float:
        """Returns the seconds of a first `join()`. Each new `ttl` starts a session, as a new process does."""
        from dref_django import Presence

        presence = Presence("workers", ttl=3600 + next(self._numbers), using=self._alias)
        began = time.perf_counter()
        presence.join("worker")
        seconds = time.perf_counter() - began
        presence.leave("worker")
        return seconds


def compared(new: Callable[[], float], busy: Callable[[], float]) -> tuple[str, str, str]:
    """Measures in turns, so that a change of the machine's load affects both."""
    pairs = [(new(), busy()) for _ in range(SAMPLES)]
    first, later = (1000 * median(seconds) for seconds in zip(*pairs, strict=True))
    return f"{first:.2f}", f"{later:.2f}", f"{later / first:.2f}"


def measure(alias: str, visits: int) -> list[tuple[str, ...]]:
    new = Room(f"new_{alias}", "lobby")
    busy = Room(alias, "lobby")
    for _ in range(visits):
        busy.join()
        busy.leave()
    first_join = compared(new.time_first_join, busy.time_first_join)
    names = (f"room-{number}" for number in count())
    page = compared(lambda: Room(f"new_{alias}", next(names)).time_page(), busy.time_page)
    return [(alias, "a page joins", *page), (alias, "first join", *first_join)]


def main(visits: int = VISITS) -> None:
    from django.conf import settings
    from django.test import override_settings

    servers = harness.set_up()
    new = {
        "new_redis": {"BACKEND": "redis", "KEY_PREFIX": "new", "OPTIONS": {"URL": servers.redis}},
        "new_postgres": {"BACKEND": "postgres", "KEY_PREFIX": "new"},
    }
    with override_settings(DREF_BACKENDS=settings.DREF_BACKENDS | new):  # type: ignore[misc]
        harness.table(HEAD, [row for alias in ("redis", "postgres") for row in measure(alias, visits)])


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
