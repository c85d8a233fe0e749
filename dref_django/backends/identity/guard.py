"""Checks in the background that a back end's store stays the same while this process uses it.

Use starts a check, and renewals and heartbeats count as use. So an idle process sends nothing. The database is asked
once per process, and again when the id has changed.
"""

from __future__ import annotations

import logging
import math
import time
import weakref
from collections.abc import Callable, Sequence
from typing import Final

from django.apps import apps
from django.db import Error as DatabaseError
from django.db import OperationalError, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from dref_django.backends import settings as conf
from dref_django.backends.base import Backend
from dref_django.backends.memory import MemoryBackend
from dref_django.core import lifecycle
from dref_django.core.job_thread import Worker
from dref_django.core.supervisor import Supervisor
from dref_django.core.threads import is_uwsgi_master
from dref_django.core.waker import Waker
from dref_django.exceptions import DRefError

from . import database, marks
from .comparison import Loss, compare, database_in_use

logger = logging.getLogger("dref_django")

WORK: Final = "comparing the store's id"
CHECKS: Final = 4
"""Checks per heartbeat, at most, that use starts."""
DATABASE_RETRY: Final = 3
"""Heartbeats after which a database that failed, or had no table, is asked again."""
PATIENCE: Final = 2.0
"""Seconds that an exit, a fork or a report waits for a check."""
TRANSACTION_WAIT: Final = 1.0
"""Seconds that a check waits for the end of a transaction on SQLite."""
POLL: Final = 0.02


class _Busy(Exception):
    """The site is using SQLite; the next check tries again."""


class Guard:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._supervisor = Supervisor(WORK, backend.params.alias, expected=(DatabaseError,))
        self._seen: marks.Identity | None = None
        self._loss: Loss | None = None
        self._logged = 0  # the id of the last store that was reported
        self._compare_at = 0.0
        self._is_postponed = False
        self._start_anew()
        _guards.add(self)

    def _start_anew(self) -> None:
        """Also in a forked child, which keeps what its parent has found out."""
        self.due = 0.0
        """The monotonic time from which use starts the next check."""
        self.refresh_copies: Callable[[bool], None] | None = None
        """Set by the hub. Called with whether this is another store, whose versions may be lower."""
        self.verify_leases: Callable[[], None] | None = None
        """Set by the renewal thread."""
        self._queued: Waker | None = None
        self._last: Waker | None = None
        self._callers: Sequence[BaseDatabaseWrapper] = ()

    # --- from any thread ------------------------------------------------------------------------------------------

    def is_active(self) -> bool:
        """Tests exchange stores on purpose, count queries, and drop their database."""
        return apps.ready and not conf.is_test_run()

    def note_use(self) -> None:
        """The back end calls this after a batch, if `due` has come. Does not block."""
        if apps.ready:
            self._rest()
            if self._compare_at < math.inf:
                self._callers = connections.all(initialized_only=True) or self._callers
            self.check_soon()

    def check_soon(self) -> None:
        if self.is_active() and not lifecycle.is_exiting() and not is_uwsgi_master():
            self._enqueue()

    def loss(self, timeout: float = PATIENCE) -> Loss | None:
        """Checks now, and returns the loss that nobody has accepted yet. After `timeout` seconds: the last result."""
        self.check_soon()
        self._wait(timeout)
        return self._loss

    def _enqueue(self) -> None:
        if self._queued is None:
            done = Waker()
            try:
                self._queued = self._last = done
                _worker.put((self, done))
            except BaseException:  # a task's time limit must not prevent all later checks
                self._queued = None
                raise
        _worker.start()

    def _wait(self, timeout: float) -> None:
        if self._last is not None:
            self._last.wait(timeout)

    def _rest(self) -> None:
        self.due = time.monotonic() + self._backend.params.heartbeat / CHECKS

    # --- on the thread --------------------------------------------------------------------------------------------

    def _run(self, done: Waker) -> None:
        self._queued, self.due = None, math.inf  # the check's own reads are no use
        try:
            self._check()
        except DRefError as error:  # callers and the health check report a back end that fails
            logger.info("dref: the id of the store cannot be read yet: %s", error)
        except Exception as error:
            self._compare_later()
            self._supervisor.failed(error)
        finally:
            self._rest()
            done.set()

    def _check(self) -> None:
        found = marks.identify(self._backend)
        if self._seen is not None and found != self._seen:
            self._compare_at = 0.0
            self._follow(self._seen.id, found.id)
        self._seen = found
        if time.monotonic() >= self._compare_at:
            try:
                self._is_postponed = False
                self._compare(found.id)
            except _Busy:
                self._is_postponed = True

    def _follow(self, before: int, found: int) -> None:
        """Reacts to another store, or to a restore. Needs no database, which may be down."""
        if found != before and self.verify_leases is not None:
            self.verify_leases()
        if self.refresh_copies is not None:
            self.refresh_copies(found != before)
        expected = before if self._loss is None else self._loss.expected
        if marks.continues(self._backend, found, expected):
            self._report(None)
        elif found != before:
            marks.note_replaced(self._backend, found, expected)
            self._report(Loss(self._backend.params.alias, expected, found))

    def _compare(self, found: int) -> None:
        using, remembered = database_in_use(), None
        if using is not None:
            with database.briefly(using):
                try:
                    remembered = self._remembered(using, found)
                except OperationalError as error:
                    if getattr(error.__cause__, "sqlite_errorname", "").startswith("SQLITE_BUSY"):
                        raise _Busy from error
                    raise
        self._report(compare(self._backend, found, remembered))
        self._supervisor.recovered()
        self._compare_at, self._callers = math.inf, ()
        if remembered is None or self._loss is not None:
            self._compare_later()

    def _compare_later(self) -> None:
        self._compare_at = time.monotonic() + DATABASE_RETRY * self._backend.params.heartbeat

    def _remembered(self, using: str, found: int) -> dict[str, int] | None:
        """Reads what the database remembers, and adds a store that is used for the first time."""
        alias, prefix = self._backend.params.alias, self._backend.params.key_prefix
        remembered = database.remembered(using, alias)
        if remembered is not None and prefix not in remembered and compare(self._backend, found, remembered) is None:
            self._wait_for_transaction()
            remembered[prefix] = database.remember(using, alias, prefix, found)
        return remembered

    def _wait_for_transaction(self) -> None:
        """On SQLite, a transaction that has read cannot write any more once another connection has written."""
        deadline = time.monotonic() + TRANSACTION_WAIT
        while any(each.vendor == "sqlite" and each.in_atomic_block for each in self._callers):
            if time.monotonic() > deadline:
                raise _Busy
            time.sleep(POLL)

    def _report(self, loss: Loss | None) -> None:
        if loss is not None and loss.found != self._logged:
            logger.error("dref: %s", loss, extra={"dref_event": "store_lost", "dref_alias": loss.alias})
        self._loss, self._logged = loss, 0 if loss is None else loss.found


def guarded(backend: Backend) -> Backend:
    """Gives the back end of an alias its guard, unless its store ends with the process anyway."""
    if not isinstance(backend, MemoryBackend) and not conf.is_test_run():
        backend.guard = Guard(backend)
    return backend


_guards: Final[weakref.WeakSet[Guard]] = weakref.WeakSet()
_worker: Final[Worker[tuple[Guard, Waker]]] = Worker(
    "dref-identity", lambda job: Guard._run(*job), "checking the store's id failed"
)


def _finish_checks(*_: object) -> None:
    """A child would inherit the locks of a running check (imports, SQLite), and a closed back end would reconnect."""
    for guard in list(_guards):
        guard._wait(PATIENCE)


def _after_fork() -> None:
    _worker.forget()
    for guard in list(_guards):
        guard._start_anew()


def _at_exit() -> None:
    """A short command must also remember its store, or report it."""
    for guard in list(_guards):
        if guard._is_postponed:
            guard._enqueue()
        guard._wait(PATIENCE)


lifecycle.register(
    lifecycle.Stage.STREAMS,
    before_fork=_finish_checks,
    after_fork=_after_fork,
    at_exit=_at_exit,
    on_discard=_finish_checks,
)
