"""A background thread with a queue of jobs. It is started with the first job."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Generic, TypeVar

from .mutex import new_mutex
from .threads import job_queue, start_thread

logger = logging.getLogger("dref_django")

T = TypeVar("T")


class JobThread(Generic[T]):
    """Calls `do(job)` for each job, in order, on one thread. Logs exceptions with `error_message`."""

    def __init__(self, name: str, do: Callable[[T], object], error_message: str) -> None:
        self._name = name
        self._do = do
        self._error_message = error_message
        self.forget()

    def forget(self) -> None:
        """Resets the queue and the thread in a forked child, because the queued jobs belong to the parent."""
        self._mutex = new_mutex()
        self._queue = job_queue()
        self._thread: threading.Thread | None = None

    def put(self, job: T) -> None:
        self._queue.put(job)
        self.start()

    def start(self) -> None:
        """Starts the thread unless it runs. If that fails, the jobs stay in the queue for the next call."""
        if self._thread is None:
            with self._mutex:
                if self._thread is None:
                    self._thread = start_thread(self._run, self._name)

    def _run(self) -> None:
        while True:
            job = self._queue.get()
            try:
                self._do(job)
            except BaseException:  # SystemExit, too: it must not end the thread
                logger.exception("dref: %s", self._error_message)
            del job
