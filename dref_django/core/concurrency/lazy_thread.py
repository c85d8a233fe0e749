"""A background thread that is started when there is work for it, and lasts as long as the process."""

import threading
from collections.abc import Callable

from dref_django.core import event_loop

from .backoff import RETRY
from .threads import start_thread


class LazyThread:
    """Runs `target` on one thread. If the system refuses that thread, a running background loop tries again.

    A refusal is logged, and a log handler may stall or use refs. So `start` takes no mutex, and its caller holds none.
    """

    def __init__(self, name: str, target: Callable[[], None]) -> None:
        self._name = name
        self._target = target
        self._running = threading.Lock()  # never released: only the first thread gets it
        self._is_started = False
        self._was_refused = False
        self._will_retry = False

    def start(self) -> None:
        """Starts the thread unless it runs."""
        if self._is_started:
            return
        if start_thread(self._run, self._name) is not None:
            self._is_started = True
            return
        self._was_refused = True
        if not self._will_retry:
            self._will_retry = True
            if not event_loop.call_later(RETRY, self._retry_on_loop):
                self._will_retry = False

    def retry(self) -> bool:
        """Starts the thread if it was refused. Returns False if it is refused again."""
        if not self._was_refused:
            return True
        self.start()
        return self._is_started

    def _retry_on_loop(self) -> None:
        self._will_retry = False
        self.start()

    def _run(self) -> None:
        if self._running.acquire(blocking=False):  # two callers may have started a thread at the same time
            self._target()
