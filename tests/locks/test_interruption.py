"""Exceptions that strike anywhere: what Celery's, RQ's and Dramatiq's time limits do to a task that takes locks."""

import ctypes
import gc
import queue
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import FrameType

import pytest

from dref_django import LockLost, LockTimeout, lock
from dref_django.backends import Backend
from dref_django.core.process import lifecycle
from dref_django.locks.inspection import locks
from tests.support.effort import repeats
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.trial

LIMITS = repeats(300)
LONGEST = 0.003
"""Seconds after which a time limit strikes at the latest: within the operations of a lock, nearly always."""


class TimeLimit(Exception):
    """As `SoftTimeLimitExceeded`."""


@pytest.fixture
def no_reports(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """A limit may strike in a finalizer, which can only report it, or leave a socket that was being connected."""
    monkeypatch.setattr(sys, "unraisablehook", lambda unraisable: None)
    yield
    gc.collect()


class Limits:
    """`start` begins the time limit of a task, which raises `TimeLimit` in this thread, once."""

    struck = 0
    """How many were raised. A task may not see its own: Python's `logging` drops what is raised as it writes a line."""

    def __init__(self, start: Callable[[], None]) -> None:
        self.start = start


@pytest.fixture(params=["signal", "thread"])
def limits(request: pytest.FixtureRequest, no_reports: None) -> Iterator[Limits]:
    chance = random.Random(1)
    if request.param == "signal":  # as Celery and RQ do; by processor time, as pytest-timeout has the other timer
        limits = Limits(partial(_start_timer, chance))

        def strike(number: int, frame: FrameType | None) -> None:
            limits.struck += 1
            raise TimeLimit

        before = signal.signal(signal.SIGVTALRM, strike)
        yield limits
        signal.signal(signal.SIGVTALRM, before)
        return

    task = threading.get_ident()  # as Dramatiq does
    started: queue.SimpleQueue[float] = queue.SimpleQueue()
    limits = Limits(lambda: started.put(chance.uniform(0, LONGEST)))

    def strike_after() -> None:
        while (seconds := started.get()) >= 0:
            time.sleep(seconds)
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(task), ctypes.py_object(TimeLimit))
            limits.struck += 1

    striking = threading.Thread(target=strike_after)
    striking.start()
    yield limits
    started.put(-1)
    striking.join()


def _start_timer(chance: random.Random) -> None:
    signal.setitimer(signal.ITIMER_VIRTUAL, chance.uniform(0.0001, LONGEST))


@pytest.mark.parametrize("kind", ["memory", "redis", "raft"])
def test_no_lock_stays_behind_and_none_is_granted_twice(backend: Backend, limits: Limits) -> None:
    critical = lock("critical")
    held = critical.acquire()
    # This starts the threads that locks need.
    with suppress(LockTimeout):
        lock("critical", timeout=0.01).acquire()
    granted: list[int] = []

    @lock("order:{number}", ttl=1)
    def decorated(number: int) -> None: ...

    def task(number: int) -> None:
        limits.start()
        while limits.struck <= number:
            with suppress(LockTimeout, LockLost):  # a busy machine may not renew a lease of one second
                with lock(f"row:{number % 5}", ttl=1):
                    pass
                decorated(number % 5)
                granted.append(lock("critical", ttl=1, timeout=0).acquire().token)
        time.sleep(0)  # Python may deliver a thread's exception only after the loop has seen it counted

    for number in range(LIMITS):
        try:
            task(number)
        except (TimeLimit, RuntimeError) as error:
            # A Condition of Python that is struck while it is entered raises a RuntimeError instead.
            if TimeLimit not in (type(error), type(error.__context__)):
                raise
    assert granted == []
    held.check()
    critical.release(held)
    wait_until(lambda: not list(locks()), "all locks to be free", PATIENCE)


@pytest.mark.usefixtures("backend")
def test_forgotten_handle_is_released_with_a_log_line(caplog: pytest.LogCaptureFixture) -> None:
    lock("forgotten", ttl=3600).acquire()
    with lock("forgotten", timeout=PATIENCE):
        pass
    assert "'lock:forgotten' was released because its handle was garbage-collected" in caplog.text


@pytest.mark.usefixtures("backend")
def test_handle_dropped_while_the_process_exits_is_released_in_silence(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So ends every script whose main function holds a lock to its end."""
    monkeypatch.setattr(lifecycle, "is_exiting", lambda: True)
    lock("kept to the end", ttl=3600).acquire()
    wait_until(lambda: not list(locks()), "the lock to be free", PATIENCE)
    assert "its handle was garbage-collected" not in caplog.text
