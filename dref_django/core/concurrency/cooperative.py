"""Locks and a queue that greenlets and native threads can share.

gevent's queues work within one thread only, and its locks can miss a release by another thread. The classes here wait
only on a `Waker`, so they also work if gevent patches the process after they were made. Each has only those methods of
its counterpart in the standard library that this package uses.
"""

import math
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import Empty
from typing import Final

from .waker import Waker

RETRY: Final = 1.0
"""Seconds after which a waiter tries a lock again. The one before it may be a greenlet whose thread is blocked."""


class Queue[T]:
    """Like `queue.SimpleQueue`. `put` takes no lock, so a finalizer may call it."""

    def __init__(self) -> None:
        self._items: deque[T] = deque()
        self._waiters: list[Waker] = []

    def qsize(self) -> int:
        return len(self._items)

    def empty(self) -> bool:
        return not self._items

    def put(self, item: T) -> None:
        self._items.append(item)
        self._wake_first()

    def get_nowait(self) -> T:
        try:
            return self._items.popleft()
        except IndexError:
            raise Empty from None

    def get(self, timeout: float | None = None) -> T:
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        waker = Waker()
        self._waiters.append(waker)  # before checking for items, so that a concurrent `put` is not missed
        try:
            while True:
                waker.clear()
                with suppress(Empty):
                    return self.get_nowait()
                left = deadline - time.monotonic()
                if left <= 0:
                    raise Empty
                waker.wait(None if timeout is None else left)
        finally:
            self._waiters.remove(waker)
            self._wake_first()  # this waiter may have been woken for several items, or been killed

    def _wake_first(self) -> None:
        if self._waiters and self._items:
            with suppress(IndexError):  # the waiter has left meanwhile
                self._waiters[0].set()


class Semaphore:
    """Like `threading.Semaphore`."""

    def __init__(self, value: int) -> None:
        self._permits: Queue[bool] = Queue()
        for _ in range(value):
            self.release()

    def acquire(self, blocking: bool = True) -> bool:
        try:
            return self._permits.get_nowait()
        except Empty:
            if not blocking:
                return False
        while True:
            with suppress(Empty):
                return self._permits.get(RETRY)

    def release(self) -> None:
        self._permits.put(True)


class Mutex:
    """Like `threading.RLock`."""

    def __init__(self) -> None:
        self._free = Semaphore(1)
        self._owner: int | None = None
        self._depth = 0

    def acquire(self) -> None:
        caller = threading.get_ident()
        if self._owner != caller:
            self._free.acquire()
        self._depth += 1
        self._owner = caller

    def release(self) -> None:
        self._depth -= 1
        if self._depth == 0:
            self._owner = None
            self._free.release()

    __enter__ = acquire

    def __exit__(self, *_: object) -> None:
        self.release()


class Condition:
    """Like `threading.Condition`. Callers must hold the mutex, and have acquired it only once."""

    def __init__(self, mutex: Mutex) -> None:
        self._mutex = mutex
        self._waiters: list[Waker] = []

    def notify(self) -> None:
        if self._waiters:
            self._waiters.pop(0).set()

    def wait(self, timeout: float) -> bool:
        waker = Waker()
        self._waiters.append(waker)
        self._mutex.release()
        try:
            return waker.wait(timeout)
        finally:
            self._reacquire()
            with suppress(ValueError):  # `notify` has taken it
                self._waiters.remove(waker)

    def _reacquire(self) -> None:
        """Takes the mutex again even if the greenlet is killed meanwhile, because the caller's `with` releases it."""
        try:
            self._mutex.acquire()
        except BaseException:
            self._reacquire()
            raise

    def wait_for[T](self, predicate: Callable[[], T], timeout: float) -> T:
        deadline = time.monotonic() + timeout
        while not (result := predicate()) and time.monotonic() < deadline:
            self.wait(deadline - time.monotonic())
        return result
