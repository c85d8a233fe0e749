"""The programs of a process that holds one lock of each kind, and of its rival, which waits for each of them.

They run in a `Child`, and report when they were inside each lock by the monotonic clock, which processes share.
"""

import asyncio
import threading
import time
from contextlib import contextmanager, suppress

from django.db import connections, transaction

from dref_django import Election, LockLost, Partitions, ReadWriteLock, Semaphore, lock, once
from tests.support.children import orders, say
from tests.support.patience import FOR_EVER, PATIENCE

PAUSE = 0.1
SILENT = ("lock", "long", "election", "semaphore", "read", "once")
"""The kinds whose holder neither asks about its lock nor waits to be told of a loss."""
KINDS = (*SILENT, "check", "commit", "async", "partition")


class Undone(Exception):
    """Ends the holder's `once` job without a success, so that the rival has to run it."""


def guard(kind, *, is_rival):
    match kind:
        case "long":
            return lock(kind, ttl=60, timeout=FOR_EVER)
        case "election":
            return Election(kind).lead(FOR_EVER)
        case "semaphore":
            return Semaphore(kind, 1, timeout=FOR_EVER)
        case "read":
            both = ReadWriteLock(kind, timeout=FOR_EVER)
            return both.write() if is_rival else both.read()
        case "once":
            return once(kind, timeout=FOR_EVER)
    return lock(kind, timeout=FOR_EVER)


class Contender:
    def __init__(self, *, is_rival):
        self.is_rival = is_rival
        self.must_leave = threading.Event()
        self.records = {kind: {} for kind in KINDS}

    def run(self):
        with lock(f"warm up {self.is_rival}"):
            say("connected")
        next(orders())
        threads = [threading.Thread(target=self.contend, args=[kind], daemon=True) for kind in KINDS]
        for thread in threads:
            thread.start()
        for order in orders():
            if order == "leave":
                self.must_leave.set()
                for thread in threads:
                    thread.join(PATIENCE)
            say("records", self.records)

    def contend(self, kind):
        try:
            if kind == "async":
                asyncio.run(self.hold_async())
            elif kind == "partition":
                self.hold_partition()
            else:
                self.hold(kind)
        except LockLost:
            self.records[kind]["lost"] = True
        finally:
            connections.close_all()

    @contextmanager
    def inside(self, kind):
        self.records[kind]["entered"] = time.monotonic()
        try:
            yield
        finally:
            self.records[kind]["left"] = time.monotonic()

    def hold(self, kind):
        with suppress(Undone), guard(kind, is_rival=self.is_rival) as held, self.inside(kind):
            while not self.must_leave.wait(PAUSE):
                began = time.monotonic()
                if kind == "check":
                    held.check()
                elif kind == "commit":
                    with transaction.atomic():
                        pass
                else:
                    continue
                self.records[kind]["last pass"] = [began, time.monotonic()]
            if kind == "once":
                raise Undone

    async def hold_async(self):
        async with guard("async", is_rival=self.is_rival):
            with self.inside("async"):
                while not self.must_leave.is_set():  # noqa: ASYNC110
                    await asyncio.sleep(PAUSE)

    def hold_partition(self):
        record = self.records["partition"]

        def gained(number, term):
            record.setdefault("entered", time.monotonic())

        def lost(number):
            record.setdefault("left", time.monotonic())
            if not self.must_leave.is_set():
                record["lost"] = True

        with Partitions("partition", 1, on_gained=gained, on_lost=lost):
            self.must_leave.wait()
