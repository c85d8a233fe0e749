"""Does on one thread what no caller waits for: notifications, idle connections, garbage.

NOTIFY inside the write would make all commits of the database wait for each other. So changes are announced after the
commit, all that have gathered in one statement. A lost notification costs little, since listeners compare versions now
and then.
"""

from __future__ import annotations

import contextlib
import logging
import queue
import threading
import time
from collections.abc import Sequence
from typing import Final

import psycopg
from django.core.exceptions import ImproperlyConfigured

from dref_django.backends.retry import NotSent
from dref_django.core.backoff import Backoff
from dref_django.core.chance import chance
from dref_django.core.commands import Notice, Patch
from dref_django.core.threads import job_queue, start_thread
from dref_django.exceptions import DRefError

from . import database_changes
from .address import Address
from .channels import RAW_LIMIT, Channels
from .pool import Pool

logger = logging.getLogger("dref_django")

GAP: Final = 0.002
"""Seconds between two NOTIFYs; each costs the server half of what a small write costs."""
LOADED_GAP: Final = 0.008
"""The same while many changes come: who watches such names is served with fewer, larger messages."""
LOADED: Final = 4
"""Notices in one NOTIFY from which on there is load."""
MOST_NOTICES: Final = 2000
"""Notices that wait, at most. Beyond it one message says that everything may have changed."""
CLOSE_TIMEOUT: Final = 1.0
"""Seconds that are given to what still waits when the process ends or the back end is closed."""
TICK: Final = 2.0
"""Seconds between two looks at the connections while there are any."""
SWEEP_PERIOD: Final = 300.0
SWEEP_LIMIT: Final = 1000
"""Rows of each table that one sweep removes; when it comes back full, another follows at once."""

NOTIFY: Final = "SELECT pg_notify(c, p) FROM unnest($1::text[], $2::text[]) AS u (c, p)"
SWEEP: Final = "SELECT dref_sweep($1::integer)"


class Background:
    def __init__(self, address: Address, channels: Channels, timeout: float, pool_size: int) -> None:
        self.pool = Pool(address, pool_size, timeout, self.wake)
        self._channels = channels
        self._timeout = timeout
        self._start_anew()

    def _start_anew(self) -> None:
        # These queues are written in C: an exception that strikes the caller cannot leave them locked.
        self._queue: queue.SimpleQueue[Sequence[Notice]] = job_queue()
        self._signals: queue.SimpleQueue[None] = job_queue()
        self._overflowed = False
        self._unsent: list[tuple[str, str]] = []
        self._working = threading.Lock()
        """Held while the thread uses the pool, which is closed between two uses."""
        self._running = threading.Lock()
        """Held by the thread for as long as it has work."""
        self._next = 0.0
        self._backoff = Backoff()
        self._next_sweep = time.monotonic() + SWEEP_PERIOD * chance.random()

    # --- in the caller's thread ---------------------------------------------------------------------------------

    def post(self, notices: Sequence[Notice]) -> None:
        """Announces changes soon. Never blocks and never raises; any thread."""
        if self._queue.qsize() < MOST_NOTICES:
            self._queue.put([_shortened(notice) for notice in notices])
        else:
            self._overflowed = True
        self.wake()

    def wake(self) -> None:
        """There is something to send, or a new connection to look after."""
        if self._signals.empty():
            self._signals.put(None)
        if not self._running.locked():
            start_thread(self._run, "dref-postgres")

    def flush(self, timeout: float = CLOSE_TIMEOUT) -> bool:
        """Sends here and now what waits; returns whether all is sent."""
        if not self._working.acquire(timeout=timeout):
            return False
        try:
            self._send(time.monotonic() + timeout)
        except (psycopg.Error, NotSent, DRefError, ImproperlyConfigured):
            return False
        finally:
            self._working.release()
        return True

    # --- in the thread of its own -------------------------------------------------------------------------------

    def _run(self) -> None:
        # Looks at the signals again after the release: a caller who found the lock held has started no thread.
        while not self._signals.empty() and self._running.acquire(blocking=False):
            try:
                self._work()
            finally:
                self._running.release()

    def _work(self) -> None:
        """Until there is nothing to send and no connection to look after."""
        while self._unsent or not (self._signals.empty() and self.pool.is_empty()):
            with contextlib.suppress(queue.Empty):
                self._signals.get(timeout=TICK)
            time.sleep(max(0.0, self._next - time.monotonic()))  # more may gather
            while database_changes.goes_on():
                time.sleep(database_changes.CHECK)
            try:
                self._round()
                self._backoff.reset()
                continue
            except (psycopg.Error, NotSent, DRefError, ImproperlyConfigured) as error:
                logger.info("dref: notifications wait, PostgreSQL cannot be reached: %s", error)
            except Exception:
                logger.exception("dref: notifications could not be sent")
            time.sleep(self._backoff.next())

    def _round(self) -> None:
        with self._working:
            self._send(time.monotonic() + self._timeout)
            self.pool.adapt()
            self.pool.close_idle()
        if time.monotonic() > self._next_sweep and not self.pool.is_empty():
            self._next_sweep = time.monotonic() + SWEEP_PERIOD * chance.uniform(0.5, 1.5)
            while self._sweep():
                pass

    def _sweep(self) -> bool:
        """Returns whether there may be more. Not when the pool was closed meanwhile."""
        with self._working:
            deadline = time.monotonic() + self._timeout
            return not self.pool.is_empty() and bool(self.pool.execute(SWEEP, (SWEEP_LIMIT,), deadline)[0][0])

    def _send(self, deadline: float) -> None:
        """Under `_working`. What was not confirmed is sent again; a notice that arrives twice does no harm."""
        notices: list[Notice | None] = []
        if self._overflowed:
            self._overflowed = False
            notices.append(None)
        while True:
            try:
                notices += self._queue.get_nowait()
            except queue.Empty:
                break
        self._unsent += self._channels.messages(notices)
        if len(self._unsent) > MOST_NOTICES:
            self._unsent = self._channels.messages([None])
        if messages := self._unsent:  # read once: `close` may replace it from another thread
            self._next = time.monotonic() + (LOADED_GAP if len(notices) >= LOADED else GAP)
            self.pool.execute(NOTIFY, tuple(map(list, zip(*messages, strict=True))), deadline)
            self._unsent = []

    # --- the end ------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Sends what waits, or drops it after `CLOSE_TIMEOUT`. Closes the connections; the next use opens others."""
        if not self.flush():
            self._queue, self._unsent = job_queue(), []
        self.pool.close()
        self._signals.put(None)  # the thread finds that nothing is left

    def forget(self) -> None:
        """In a forked child: what waits is the parent's, and so are the connections."""
        self._start_anew()
        self.pool.forget()


def _shortened(notice: Notice) -> Notice:
    """The notice without its value when that is too large to travel along, so that the queue does not keep it."""
    body = notice.splice.replacement if notice.splice else notice.data
    if isinstance(body, bytes) and len(body) > RAW_LIMIT:
        return notice._replace(patch=Patch.HINT, data=None, splice=None)
    return notice
