"""Runs the log handlers on another thread for the threads that keep leases alive.

A handler can block for seconds, as one that sends mails does, and leases would expire meanwhile. Even a brief wait for
each record would add up, so these threads don't wait at all.
"""

import logging
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from dref_django.core.concurrency.connections import close_thread_connections
from dref_django.core.concurrency.threads import start_thread
from dref_django.core.concurrency.waker import Waker
from dref_django.core.process import lifecycle
from dref_django.core.process.role import has_runner_started

from .log_handlers import deferred

logger = logging.getLogger("dref_django")

MOST_WAITING: Final = 1000
"""How many records can wait for a slow handler. Further ones are dropped, and their number is logged."""
EXIT_TIMEOUT: Final = 2.0
"""Seconds for which the exit waits for the handlers."""


class _Backlog:
    """Calls jobs in order, on a thread that lasts only while there are some."""

    def __init__(self) -> None:
        self._jobs: deque[Callable[[], None]] = deque()
        self._running = threading.Lock()
        self._dropped = 0

    def put(self, job: Callable[[], None]) -> None:
        if len(self._jobs) >= MOST_WAITING:
            self._dropped += 1
        else:
            self._jobs.append(job)
        self._start()

    def flush(self) -> None:
        if self._jobs or self._running.locked():
            done = Waker()
            self._jobs.append(done.set)
            self._start()
            done.wait(EXIT_TIMEOUT)

    def _start(self) -> None:
        if not self._running.locked() and start_thread(self._run, "dref-log") is None:
            self._call_jobs()  # the records may be the only sign of the shortage

    def _run(self) -> None:
        try:
            self._call_jobs()
        finally:
            close_thread_connections()  # a handler may use the ORM

    def _call_jobs(self) -> None:
        # Checks again after the release: a caller that found the lock held did not start a thread.
        while self._jobs and self._running.acquire(blocking=False):
            try:
                while self._jobs:
                    self._jobs.popleft()()
                self._report_dropped()
            finally:
                self._running.release()

    def _report_dropped(self) -> None:
        if dropped := self._dropped:
            self._dropped -= dropped
            logger.warning("dref: %d log records were dropped, because a log handler is too slow", dropped)


_backlog = _Backlog()


@contextmanager
def logging_in_background() -> Iterator[None]:
    """Passes this thread's records to the handlers on another thread. It also works as a decorator."""
    thread = threading.get_ident()  # not a thread-local, which greenlets share if gevent patches after this import
    if not has_runner_started():  # `assertLogs()` must get a record before its block ends
        deferred[thread] = _backlog.put
    try:
        yield
    finally:
        deferred.pop(thread, None)


def _at_exit() -> None:
    _backlog.flush()


def _after_fork() -> None:
    global _backlog
    _backlog = _Backlog()
    deferred.clear()


lifecycle.register(lifecycle.Stage.PROCESS, after_fork=_after_fork, at_exit=_at_exit)
