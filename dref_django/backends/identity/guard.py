"""Checks in the background that a back end's store stays the same, and whole, while this process uses it.

Use starts a check, and renewals and heartbeats count as use. So an idle process sends nothing. The database is asked
once per process, when the id has changed, by one of the processes that change values per `PERIOD`, and at their exit.
"""

from __future__ import annotations

import logging
import math
import time
import weakref
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import Final

from django.apps import apps
from django.db import Error as DatabaseError
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from dref_django.backends import settings as conf
from dref_django.backends.base import Backend
from dref_django.core.commands import Add, Append, Command, Reply, Status, Write
from dref_django.core.concurrency.job_thread import JobThread
from dref_django.core.concurrency.supervisor import Supervisor
from dref_django.core.concurrency.threads import is_uwsgi_master
from dref_django.core.concurrency.waker import Waker
from dref_django.core.process import lifecycle
from dref_django.core.reserved import GroupKind, group_of
from dref_django.exceptions import DRefError

from . import damage, database, store_id
from .comparison import Loss, compare, database_in_use, exchange, has_taken_over
from .damage import AcknowledgedChange, Cause

logger = logging.getLogger("dref_django")

WORK: Final = "comparing the store's id"
CHECKS: Final = 4
"""Checks per heartbeat, at most, that use starts."""
DATABASE_RETRY: Final = 3
"""Heartbeats after which a database that failed, or had no table, is asked again."""
PATIENCE: Final = 2.0
"""Seconds that an exit, a fork or a report waits for a check."""
PERIOD: Final = 60_000_000
"""Microseconds by which the database's tally may be behind while values change."""
STORING: Final = (Add, Append, Write)


class Guard:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._supervisor = Supervisor(WORK, backend.params.alias, expected=(DatabaseError,))
        self._seen: store_id.StoreId | None = None
        self.is_restoring = False
        """A restore does not raise the tally: to try a backup in a spare store is not to move there."""
        self._tally = 0  # the highest that the store is known to have had
        self._holds_values = False
        self._exchange: Loss | None = None
        self._loss: Loss | None = None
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
        self._queued: Waker | None = None
        self._last: Waker | None = None
        self._callers: Sequence[BaseDatabaseWrapper] = ()
        self._change: AcknowledgedChange | None = None  # the latest, until the tally has risen for it
        self._is_tally_remembered = True

    # --- from any thread ------------------------------------------------------------------------------------------

    def is_active(self) -> bool:
        """Tests exchange stores on purpose, count queries, and drop their database."""
        return apps.ready and not conf.is_test_run()

    def note_use(self, commands: Sequence[Command], replies: Sequence[Reply], started: float) -> None:
        """The back end calls this after each batch. Does not block."""
        for command, reply in zip(commands, replies, strict=False):
            if isinstance(command, STORING) and reply.status is Status.APPLIED:
                self._note_change(command.name, reply.version)
        if started >= self.due and apps.ready:
            self._rest()
            if self._compare_at < math.inf or not self._holds_values:
                self._callers = connections.all(initialized_only=True) or self._callers
            self.check_soon()

    def _note_change(self, name: str, version: int) -> None:
        if self.is_restoring or group_of(name).kind is not GroupKind.VALUE:
            return
        if self._change is None and not self._holds_values:
            self.due = 0.0
        if self._backend.is_joined():
            name = ""  # the database may still roll it back
        self._change = AcknowledgedChange(name, version)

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
        backend, change = self._backend, self._change
        if self._seen is None:
            damage.begin(backend)
        is_lost = change is not None and bool(change.name) and damage.has_lost(backend, change)
        found = store_id.identify(backend)
        before = self._seen or found
        self._holds_values = self._holds_values or is_lost
        if found != before:
            self._compare_at = 0.0
            self._follow(before.id, found.id)
        self._seen = found
        if is_lost:
            self._forget(change)
            change = None
            if found.id == before.id:
                damage.note(backend, Cause.SET_BACK)

        tally = damage.tally(backend)
        if (tally.number or change) and not self._holds_values:
            self._holds_values, self._compare_at = True, 0.0
        is_first_of_period = change is not None and change.version // PERIOD > tally.version // PERIOD
        if is_first_of_period and self._compare_at == math.inf:  # else the database has failed, and gets its pause
            self._compare_at = 0.0
        try:
            self._is_postponed = False
            self._compare(found.id, change)
        except database.Busy:
            self._is_postponed = True

    def _forget(self, change: AcknowledgedChange | None) -> None:
        if self._change is change:
            self._change = None

    def _follow(self, before: int, found: int) -> None:
        """Reacts to another store, or to a restore. Needs no database, which may be down."""
        if found != before:
            self._backend.verify_leases()
        if self.refresh_copies is not None:
            self.refresh_copies(found != before)
        expected = before if self._exchange is None else self._exchange.expected
        if store_id.continues(self._backend, found, expected):
            self._exchange = None
        elif found != before and (self._holds_values or self._exchange is not None):
            store_id.note_replaced(self._backend, found, expected)
            self._exchange = exchange(self._backend, expected, found)
        if found != before:
            self._tally, self._holds_values = 0, False
        if self._exchange is not None:
            self._report(self._exchange)

    def _compare(self, found: int, change: AcknowledgedChange | None) -> None:
        if time.monotonic() < self._compare_at:
            self._examine(found, change)
            return
        using, remembered = database_in_use(), None
        with nullcontext() if using is None else database.briefly(using):
            if using is not None:
                remembered = database.remembered(using, self._backend.params.alias)
            if using is not None and remembered is not None:
                self._tally = max(self._tally, database.tally(using, store_id.label(found)))
                self._holds_values = self._holds_values or found in remembered.values()
            self._exchange = compare(self._backend, found, remembered)
            self._examine(found, change)
            if using is not None and remembered is not None:
                self._remember(using, found, remembered.get(self._backend.params.key_prefix))
        self._supervisor.recovered()
        self._compare_at, self._callers = math.inf, ()
        if remembered is None or self._exchange is not None:
            self._compare_later()

    def _compare_later(self) -> None:
        self._compare_at = time.monotonic() + DATABASE_RETRY * self._backend.params.heartbeat

    def _examine(self, found: int, change: AcknowledgedChange | None) -> None:
        """Looks for damage, and only then raises the tally, which would hide it."""
        cause = damage.find(self._backend, self._tally, evictions=self._holds_values)
        damaged = None if cause is None else Loss(self._backend.params.alias, found, found, cause)
        self._report(self._exchange or damaged)
        if change is None:
            tally = damage.tally(self._backend)
        else:
            tally = damage.raise_tally(self._backend)
            self._is_tally_remembered = False
            self._forget(change)
        self._tally = max(self._tally, tally.number)

    def _remember(self, using: str, found: int, former: int | None) -> None:
        """A store is remembered from its first value on, or when it has taken the place of the remembered one."""
        backend = self._backend
        if former is None and not self._holds_values and backend.slot(store_id.ID) is None:  # a cluster lists slowly
            self._holds_values = store_id.holds_values(backend)  # an earlier release, or a copy, has written them
        is_first = former is None and self._holds_values and self._exchange is None
        if is_first or (former is not None and has_taken_over(backend, found, former)):
            alias, prefix = backend.params.alias, backend.params.key_prefix
            with database.between_transactions(self._callers):
                kept = database.remember(using, alias, prefix, found, replace=not is_first)
            if kept != found:
                self._exchange = compare(backend, found, {prefix: kept})
                self._report(self._exchange)
        # On SQLite a write fails the transactions that have read, so a running process keeps the tally to itself.
        if not self._is_tally_remembered and (lifecycle.is_exiting() or connections[using].vendor != "sqlite"):
            database.raise_tally(using, store_id.label(found), self._tally)
            self._is_tally_remembered = True

    def _report(self, loss: Loss | None) -> None:
        if loss is not None and (self._loss is None or loss.found != self._loss.found):
            logger.error("dref: %s", loss, extra={"dref_event": "store_lost", "dref_alias": loss.alias})
        self._loss = loss


def guarded(backend: Backend) -> Backend:
    """Gives the back end of an alias its guard, unless its store ends with the process anyway."""
    if not backend.is_process_local and not conf.is_test_run():
        backend.guard = Guard(backend)
    return backend


_guards: Final[weakref.WeakSet[Guard]] = weakref.WeakSet()
_worker: Final[JobThread[tuple[Guard, Waker]]] = JobThread(
    "dref-identity", lambda job: Guard._run(*job), "checking the store's id failed"
)


def _finish_checks(*_: object) -> None:
    """A child would inherit the locks of a running check (imports, SQLite), and a closed back end would reconnect."""
    for guard in list(_guards):
        guard._wait(PATIENCE)


def _on_discard(backend: Backend) -> None:
    _finish_checks()
    if backend.guard is not None:
        _guards.discard(backend.guard)  # the exit must not open it again


def _after_fork() -> None:
    _worker.forget()
    for guard in list(_guards):
        guard._start_anew()


def _at_exit() -> None:
    """A short command must also remember its store and tally, or report a loss."""
    for guard in list(_guards):
        deadline = time.monotonic() + PATIENCE
        guard._wait(PATIENCE)
        has_changed = guard._change is not None or not guard._is_tally_remembered
        if guard._is_postponed or (has_changed and guard._last is not None):
            guard._compare_at = 0.0
            guard._enqueue()
            guard._wait(max(0.0, deadline - time.monotonic()))


lifecycle.register(
    lifecycle.Stage.STREAMS,
    before_fork=_finish_checks,
    after_fork=_after_fork,
    at_exit=_at_exit,
    on_discard=_on_discard,
)
