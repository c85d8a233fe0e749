"""Runs a former holder's write against a newer holder's change, with a chosen order of their statements.

The former holder stops before one of its statements. The newer holder then changes the row, and commits at once, or as
soon as the former holder waits for it. No timeout decides anything: the database says when one of them waits.
"""

import queue
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from typing import NamedTuple

from django.db import DatabaseError, connections, transaction

from dref_django import LockLost, fence
from tests.support.patience import PATIENCE

from .models import Shop
from .writes import FORMER, INSIDE, KEY, NEWER, OUTSIDE


class Race(NamedTuple):
    at_first: dict | None
    """The row's values, or None if the newer holder creates it."""
    at_last: dict
    """The values that the newer holder gives it."""
    unfenced: dict | None = None
    """A change without a fence, before that of the newer holder."""
    is_open: bool = False
    """Whether the newer holder commits only when the former one waits."""
    is_autocommit: bool = False
    """Whether the former holder has no transaction of its own around the write."""


RACES = {
    "stays": Race(INSIDE, INSIDE),
    "stays, uncommitted": Race(INSIDE, INSIDE, is_open=True),
    "stays, in autocommit": Race(INSIDE, INSIDE, is_autocommit=True),
    "leaves": Race(INSIDE, OUTSIDE),
    "leaves, uncommitted": Race(INSIDE, OUTSIDE, is_open=True),
    "enters": Race(OUTSIDE, INSIDE),
    "has just entered": Race(OUTSIDE, INSIDE, unfenced=INSIDE),
    "has just entered, uncommitted": Race(OUTSIDE, INSIDE, unfenced=INSIDE, is_open=True),
    "is created": Race(None, INSIDE),
}


class Session:
    """A thread with a connection of its own. The test's thread watches it through another one."""

    def __init__(self, alias, isolation):
        self.alias = alias
        self._pool = ThreadPoolExecutor(1)
        self._is_mysql = connections[alias].vendor == "mysql"
        if self._is_mysql:
            self.run(self._execute, f"SET SESSION TRANSACTION ISOLATION LEVEL {isolation}")
        else:
            self.run(self._execute, f"SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL {isolation}")
            (self._pid,) = self.run(self._execute, "SELECT pg_backend_pid()")

    def start(self, job, *args):
        return self._pool.submit(job, *args)

    def run(self, job, *args):
        return self.start(job, *args).result(PATIENCE)

    def is_blocked_after(self, start):
        """Calls `start`, which returns a future of this session. Returns whether that waits for a row or ends."""
        before = self._count_waits()
        future = start()
        deadline = time.monotonic() + PATIENCE
        while not wait([future], timeout=0.002).done:
            if self._count_waits() > before:
                return True
            assert time.monotonic() < deadline, "the session neither ends nor waits for a row"
        future.result()
        return False

    def close(self):
        self.run(connections.close_all)
        self._pool.shutdown()

    def _count_waits(self):
        if self._is_mysql:  # no other test process uses this server
            return int(self._execute("SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_waits'")[1])
        return self._execute(f"SELECT cardinality(pg_blocking_pids({self._pid}))")[0]

    def _execute(self, sql):
        with connections[self.alias].cursor() as cursor:
            cursor.execute(sql)
            return cursor.description and cursor.fetchone()


class FormerHolder:
    """A write that stops before each statement. It runs in autocommit, or in a transaction that has read before."""

    def __init__(self, session, write, subject, is_autocommit):
        self._session = session
        self._is_autocommit = is_autocommit
        self._stops = queue.SimpleQueue()
        self._permits = queue.SimpleQueue()
        self._is_free = False
        self._has_stopped = False
        self._future = session.start(self._work, write, subject)

    def advance(self, stops):
        """Lets the write go on to a later stop. Returns False if it has ended instead."""
        for _ in range(stops):
            if self._has_stopped:
                self._permits.put(None)
            self._has_stopped = self._stops.get(timeout=PATIENCE)
            if not self._has_stopped:
                return False
        return True

    def run_until_blocked(self):
        self._session.is_blocked_after(self.free)

    def free(self):
        self._is_free = True
        self._permits.put(None)
        return self._future

    def _work(self, write, subject):
        try:
            with suppress(DatabaseError, Shop.DoesNotExist), ExitStack() as stack:
                if not self._is_autocommit:
                    stack.enter_context(transaction.atomic(subject.alias))
                    subject.rows.exists()
                with suppress(LockLost), fence(FORMER), connections[subject.alias].execute_wrapper(self._stop):
                    write(subject)
        finally:
            self._stops.put(False)

    def _stop(self, execute, sql, *rest):
        if not self._is_free and "SAVEPOINT" not in sql:
            self._stops.put(True)
            self._permits.get(timeout=PATIENCE)
        return execute(sql, *rest)


class NewerHolder:
    """The changes that race with the former holder. A change returns False if it would come after that holder."""

    def __init__(self, session, subject):
        self._session = session
        self._subject = subject
        self._row = subject.rows.filter(id=KEY)
        self._transaction = ExitStack()

    def change_without_fence(self, values):
        return self._try(lambda: self._row.update(**values))

    def change(self, race):
        """Changes or creates the row in a transaction that stays open."""
        return self._try(lambda: self._change(race))

    def read(self):
        return self._session.run(lambda: list(self._row.values()))

    def commit(self):
        return self._session.start(self._transaction.close)

    def _change(self, race):
        alias = self._subject.alias
        self._transaction.enter_context(transaction.atomic(alias))
        with fence(NEWER):
            if race.at_first:
                self._row.update(**race.at_last, note="newer")
            else:
                self._row.create(id=KEY, **race.at_last, note="newer")
        if connections[alias].vendor == "postgresql":
            connections[alias].check_constraints()  # or the commit would wait for a shop that is being deleted

    def _try(self, change):
        return not self._session.is_blocked_after(lambda: self._session.start(change))


def is_row_intact(sessions, subject, write, race, stop):
    """Runs a race from the write's statement `stop`. Returns None if the newer holder comes too late for one."""
    former = FormerHolder(sessions.former, write, subject, race.is_autocommit)
    newer = NewerHolder(sessions.newer, subject)
    try:
        if not former.advance(stop + 1):
            return None
        if race.unfenced and not newer.change_without_fence(race.unfenced):
            return None
        # Unless the newer holder's transaction stays open, one statement lies between the two changes.
        if race.unfenced and not race.is_open and not former.advance(1):
            return None
        if not newer.change(race):
            return None
        expected = newer.read()
        if race.is_open:
            former.run_until_blocked()
        newer.commit().result(PATIENCE)
    finally:
        committed = newer.commit()
        former.free().result(PATIENCE)
        committed.exception(PATIENCE)  # a change that came too late may fail
    return newer.read() == expected
