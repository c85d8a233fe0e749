"""The thread on which the checks for data loss of one backend alias run."""

import logging
from collections import deque
from collections.abc import Callable

from dref_django.core.concurrency.lazy_thread import LazyThread
from dref_django.core.concurrency.waker import Waker

logger = logging.getLogger("dref_django")


class CheckThread:
    """Runs jobs in order. Unlike on a `JobThread`, a job can wait for the next one, and so serve as a timer."""

    def __init__(self) -> None:
        self._jobs: deque[Callable[[], None]] = deque()
        self._has_job = Waker()
        self._thread = LazyThread("dref-identity", self._run)

    def put(self, job: Callable[[], None]) -> None:
        self._jobs.append(job)

    def wake(self) -> None:
        """Makes the thread run its jobs, and starts it if necessary. If that fails, they stay in the queue."""
        self._has_job.set()
        self._thread.start()

    def wait_for_job(self, seconds: float | None = None) -> bool:
        """Waits up to `seconds` for `wake`, unless a job is queued. Returns False on a timeout."""
        self._has_job.clear()
        return bool(self._jobs) or self._has_job.wait(seconds)

    def _run(self) -> None:
        while True:
            self.wait_for_job()
            while self._jobs:
                try:
                    self._jobs.popleft()()
                except BaseException:  # SystemExit, too: it must not end the thread
                    logger.exception("dref: checking the store's id failed")
