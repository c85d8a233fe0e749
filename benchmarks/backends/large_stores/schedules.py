"""Schedules, without a scheduler and with one."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Final

from .kind import LONG, Calls, Kind, new_name

SELDOM: Final = timedelta(days=3650)


class Schedules(Kind):
    """declared schedules"""

    is_stored = False

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        from dref_django.schedules.declared import DECLARED

        super().__init__(loop)
        DECLARED.clear()

    def add(self, some: range) -> None:
        for number in some:
            self.dref.schedule(every=SELDOM, name=f"other.{number}")(int)
        self.last = f"other.{some[-1]}"

    def calls(self) -> Calls:
        return {"declare a schedule": lambda: self.dref.schedule(every=SELDOM, name=new_name())(int)}


class Scheduled(Schedules):
    """schedules of a scheduler"""

    is_stored = True

    def calls(self) -> Calls:
        from dref_django.schedules.records import pause, resume, run_now

        started = threading.Semaphore(0)
        self.dref.schedule(every=SELDOM, name="own")(started.release)
        return {
            "run now": lambda: (run_now("own", "ann"), started.acquire(timeout=LONG)),
            "pause, resume": lambda: (pause(self.last, "ann"), resume(self.last, "ann")),
        }

    @contextmanager
    def running(self) -> Iterator[None]:
        from dref_django.schedules.scheduler import Scheduler

        scheduler = Scheduler("default")
        thread = threading.Thread(target=scheduler.run)
        thread.start()
        try:
            yield
        finally:
            scheduler.stop()
            thread.join()
