"""One process of the soak: three threads run tasks, each of which ends by a time limit that strikes at any bytecode."""

import ctypes
import faulthandler
import math
import os
import queue
import random
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Final

from dref_django import Counter, DRefError, LockLost, LockTimeout, OutcomeUnknown, Unavailable, lock
from tests.locks.soak.journal import Journal
from tests.support.children import orders, say
from tests.support.processes import wait_until

THREADS: Final = 3
NAMES: Final = [f"soak-{number}" for number in range(4)]
TTL: Final = 1.0
FREE_WITHIN: Final = TTL + 14.0
"""Seconds until a lock must be free when nobody works any more: its lease, which is longer after the server's clock was
set back, and some for a slow machine."""
SWALLOWED: Final = 1.0
"""Seconds after which a time limit must have struck a finalizer, which can only report it."""
PATIENCE: Final = 30.0
"""Seconds after which a task that was told to end counts as hung."""
RECOVERY: Final = 180.0
"""Seconds after which servers must answer again."""


class TimeLimit(Exception):
    """As Celery's `SoftTimeLimitExceeded`."""


class Tasks:
    """Runs one task after the other in a thread, each until its time limit strikes."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._chance = random.Random()
        self._thread = threading.main_thread()
        self.struck: float | None = math.inf
        """When the limit of the running task struck. Infinite: no task runs yet."""
        self.stopping = threading.Event()
        self.ended = threading.Event()

    def run(self) -> None:
        self._thread = threading.current_thread()
        while not self.stopping.is_set():
            try:
                self.struck = None
                while not self.stopping.is_set():
                    self._task()
            except Exception as error:
                if not _comes_from_limit(error):
                    self._journal.note("broken", repr(error))
                    raise
        self.ended.set()

    def strike(self) -> None:
        if self.struck is not None and time.monotonic() < self.struck + SWALLOWED:
            return
        self.struck = time.monotonic()
        ident = self._thread.ident or 0
        if self._thread is threading.main_thread():  # as Celery and RQ do
            signal.pthread_kill(ident, signal.SIGUSR1)
        else:  # as Dramatiq does
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(ident), ctypes.py_object(TimeLimit))

    def _task(self) -> None:
        name = self._chance.choice(NAMES)
        with suppress(DRefError), lock(name, ttl=TTL, timeout=self._chance.choice((0, 0.1, 3))) as held:
            entered = time.monotonic()
            self._journal.note("begun", name)
            Counter(name).increment()
            self._journal.note("acknowledged", name)
            if self._chance.random() < 0.005:
                time.sleep(self._chance.uniform(0, 2 * TTL))
            proven = time.monotonic()
            held.check()
            self._journal.note("held", name, held.token, entered, proven)


def _comes_from_limit(error: BaseException | None) -> bool:
    """A Condition of Python that is struck while it is entered raises a RuntimeError instead."""
    while error is not None and not isinstance(error, TimeLimit):
        error = error.__context__
    return error is not None


def _strike(number: int, frame: FrameType | None) -> None:
    raise TimeLimit


class Round:
    """The tasks between "go" and "rest"."""

    def __init__(self, journal: Journal) -> None:
        self.threads = [Tasks(journal) for _ in range(THREADS)]
        self._resting = threading.Event()
        self._striking = threading.Thread(target=self._strike)

    def start(self) -> None:
        for tasks in self.threads[1:]:
            threading.Thread(target=tasks.run).start()
        self._striking.start()

    def _strike(self) -> None:
        chance = random.Random()
        while not self._resting.wait(chance.choice((0.001, 0.01, 0.1, 1)) * chance.random()):
            chance.choice(self.threads).strike()

    def rest(self) -> None:
        """Ends the tasks once no time limit is on its way any more."""
        self._resting.set()
        self._striking.join()
        with suppress(TimeoutError):
            wait_until(lambda: all(tasks.struck is None for tasks in self.threads), "time limits to strike", SWALLOWED)
        for tasks in self.threads:
            tasks.stopping.set()
        if not all(tasks.ended.wait(PATIENCE) for tasks in self.threads):
            faulthandler.dump_traceback()
            say("hung")


def insist[R](do: Callable[[], R]) -> R:
    """Tries again for as long as the backend is still recovering."""
    deadline = time.monotonic() + RECOVERY
    while True:
        try:
            return do()
        except Unavailable, OutcomeUnknown:
            if time.monotonic() > deadline:
                raise


def find_taken(name: str) -> str | None:
    """Who has the lock, though nobody works."""
    try:
        with lock(name, ttl=TTL, timeout=FREE_WITHIN):
            return None
    except (LockTimeout, LockLost) as error:
        return str(error)


def report() -> None:
    taken = [insist(partial(find_taken, name)) for name in NAMES]
    say("report", [*filter(None, taken)], {name: insist(Counter(name).get) for name in NAMES})


def obey(for_main: queue.SimpleQueue[Tasks]) -> None:
    """Orders are "go", "rest", "report", and "go" again."""
    journal = Journal()
    insist(Counter("warm").get)
    say("ready")
    for order in orders():
        match order:
            case "go":
                running = Round(journal)
                running.start()
                for_main.put(running.threads[0])
            case "rest":
                running.rest()
                say("rests")
            case "report":
                report()
    os._exit(0)


def main() -> None:
    """Signals strike the main thread only, so it runs tasks, and the orders are read by another."""
    signal.signal(signal.SIGUSR1, _strike)
    sys.unraisablehook = lambda unraisable: None
    for_main: queue.SimpleQueue[Tasks] = queue.SimpleQueue()
    threading.Thread(target=obey, args=[for_main], daemon=True).start()
    while True:
        for_main.get().run()
