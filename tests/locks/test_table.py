"""Each primitive, in each way to call it, with each way to end.

The body does its work in a thread. While that runs the primitive is taken. Afterwards it is free, and what it records
is there exactly if the body has come to its end.
"""

import asyncio
import inspect
import threading
from contextlib import suppress

import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.db import connections
from django.db.transaction import atomic, set_rollback

from dref_django import DRef, Election, LockTimeout, ReadWriteLock, Semaphore, lock, once, transaction
from tests.support.patience import FOR_EVER, PATIENCE

pytestmark = pytest.mark.usefixtures("backend", "database")


@pytest.fixture
def database(django_db_setup, django_db_blocker):
    """No row is written, so the tables need not be emptied after each test."""
    with django_db_blocker.unblock():
        yield


class Plain:
    """`make` gives the primitive, `rival` one that it keeps out."""

    excludes = is_kept = True

    def __init__(self, make, rival=None):
        self.block = self.ablock = self.decorator = lambda: make(ttl=FOR_EVER)
        self._rival = rival or make

    def begin(self, given):
        """The body's first step."""

    async def abegin(self, given):
        self.begin(given)

    def is_free(self, timeout=0):
        with suppress(LockTimeout), self._rival(timeout=timeout):
            return True
        return False

    def check_record(self, finished, rolled_back):
        """A lock records nothing."""


class Once(Plain):
    def __init__(self):
        super().__init__(lambda **options: once("a", **options))

    def begin(self, given):
        assert given is None or given

    def is_free(self, timeout=0):
        rival = lock("a", timeout=timeout)
        rival.kind = "once"  # `once` itself does not ask for the lock after a success
        with suppress(LockTimeout), rival:
            return True
        return False

    def check_record(self, finished, rolled_back):
        assert once("a").done() is (finished and not rolled_back)


class Edit(Plain):
    is_kept = False

    def __init__(self):
        self.ref = DRef("a", 0)
        self.block, self.ablock, self._rival = self.ref.edit, self.ref.aedit, self.ref.edit

    def begin(self, given):
        given.value = 1

    def check_record(self, finished, rolled_back):
        assert self.ref.get() == finished


class Transaction(Edit):
    excludes = False

    def __init__(self):
        super().__init__()
        self.block = self.ablock = self.decorator = transaction

    def begin(self, given):
        self.ref.set(1)

    async def abegin(self, given):
        await self.ref.aset(1)


def reader(**options):
    return ReadWriteLock("a").read(**options)


def writer(**options):
    return ReadWriteLock("a").write(**options)


PRIMITIVES = {
    "lock": lambda: Plain(lambda **options: lock("a", **options)),
    "semaphore": lambda: Plain(lambda **options: Semaphore("a", 1, **options)),
    "reader": lambda: Plain(reader, writer),
    "writer": lambda: Plain(writer, reader),
    "election": lambda: Plain(lambda timeout=PATIENCE, ttl=FOR_EVER: Election("a", ttl=ttl).lead(timeout)),
    "once": Once,
    "edit": Edit,
    "transaction": Transaction,
}


class Failure(Exception):
    pass


class Run:
    """One call. Its public methods are the ways to call; the blocking ones are reached through `sync_to_async`."""

    def __init__(self, primitive, end):
        self.primitive, self.end = primitive, end
        self.started, self.go, self.over = threading.Event(), threading.Event(), threading.Event()
        self.async_part_over = threading.Event()
        self.finished = False
        self.was_kept = self.was_free_at_once = None
        self.inner_timeout = None

    def _work(self):
        self.started.set()
        assert self.go.wait(PATIENCE)
        if self.end == "exception":
            raise Failure

    def _body(self, given=None):
        self.primitive.begin(given)
        self._work()
        self.finished = True

    async def _abody(self, given=None):
        await self.primitive.abegin(given)
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout:
                self.inner_timeout = asyncio.get_running_loop(), timeout
                await sync_to_async(self._work)()
        self.finished = True

    async def _noting_its_end(self, awaitable):
        try:
            await awaitable
        finally:
            self.async_part_over.set()

    def with_(self):
        with self.primitive.block() as given:
            self._body(given)

    async def async_with(self):
        async with self.primitive.ablock() as given:
            await self._abody(given)

    def decorator(self):
        self.primitive.decorator()(self._body)()

    async def async_decorator(self):
        await self.primitive.decorator()(self._abody)()

    def async_to_sync(self):
        async_to_sync(self._noting_its_end)(self.async_with())

    def with_around_async_to_sync(self):
        with self.primitive.block() as given:
            async_to_sync(self._noting_its_end)(self._abody(given))

    def atomic(self):
        self._in_atomic(self.with_)

    def atomic_decorator(self):
        self._in_atomic(self.decorator)

    def atomic_async_to_sync(self):
        self._in_atomic(self.async_to_sync)

    def _in_atomic(self, way):
        try:
            with atomic("pg"):
                way()
                # After a thread that was left behind, another thread releases what the transaction does not keep.
                waits = PATIENCE if self.end == "timeout in the body" and not self.primitive.is_kept else 0
                self.was_kept = not asyncio.run(asyncio.to_thread(self.primitive.is_free, waits))
                set_rollback(self.end == "rollback", "pg")
            self.was_free_at_once = self.primitive.is_free()
        finally:
            connections.close_all()

    async def call(self, way):
        def blocking():
            try:
                way()
            finally:
                self.over.set()

        if not inspect.iscoroutinefunction(way):
            return await sync_to_async(blocking)()
        try:
            return await self._noting_its_end(way())
        finally:
            self.over.set()


ASYNC_BODIES = ["async_with", "async_decorator", "async_to_sync", "with_around_async_to_sync", "atomic_async_to_sync"]
WAYS = ["with_", "decorator", "atomic", "atomic_decorator", *ASYNC_BODIES]
ENDS = ["return", "exception", "cancellation", "timeout", "timeout in the body", "rollback"]
TABLE = [
    (name, way, end)
    for name in PRIMITIVES
    for way in WAYS
    for end in ENDS
    if not (name == "edit" and "decorator" in way)
    and (end != "rollback" or way.startswith("atomic"))
    and (end != "timeout in the body" or way in ASYNC_BODIES)
]
ON_SERVERS = [("async_with", "cancellation"), ("atomic_async_to_sync", "rollback")]
ROWS = [("scripted", *row) for row in TABLE] + [
    (kind, *row) for kind in ("redis", "postgres", "raft") for row in TABLE if row[1:] in ON_SERVERS
]


@pytest.mark.parametrize(("kind", "name", "way", "end"), ROWS)
async def test_it_covers_the_work_and_is_free_afterwards(name, way, end):
    primitive = PRIMITIVES[name]()
    run = Run(primitive, end)
    left_a_thread = end in ("cancellation", "timeout", "timeout in the body")

    async def request():
        nonlocal timeout
        async with asyncio.timeout(None) as timeout:
            await run.call(getattr(run, way))

    timeout = None
    async with ThreadSensitiveContext():
        task = asyncio.create_task(request())
        try:
            assert await asyncio.to_thread(run.started.wait, PATIENCE)
            if end == "cancellation":
                task.cancel()
            elif end == "timeout":
                timeout.reschedule(0)
            elif end == "timeout in the body":
                loop, inner = run.inner_timeout
                loop.call_soon_threadsafe(inner.reschedule, 0)
            if left_a_thread and way in ASYNC_BODIES:
                assert await asyncio.to_thread(run.async_part_over.wait, PATIENCE), "it does not wait for the thread"
            elif left_a_thread:
                assert (await asyncio.wait([task], timeout=PATIENCE))[0]
            if primitive.excludes:
                assert not await asyncio.to_thread(primitive.is_free)
        finally:
            run.go.set()
        (outcome,) = await asyncio.gather(task, return_exceptions=True)
        assert await asyncio.to_thread(run.over.wait, PATIENCE)

    errors = {"exception": Failure, "cancellation": asyncio.CancelledError, "timeout": TimeoutError}
    assert isinstance(outcome, errors.get(end, type(None)))
    is_interrupted = end in ("cancellation", "timeout") and way in ASYNC_BODIES
    assert run.finished is not (end == "exception" or is_interrupted)
    assert await asyncio.to_thread(primitive.is_free, PATIENCE if left_a_thread else 0)
    if way.startswith("atomic") and run.finished:
        assert (run.was_kept, run.was_free_at_once) == (primitive.is_kept, True)
    await asyncio.to_thread(primitive.check_record, run.finished, end == "rollback")


@pytest.mark.parametrize("kind", ["scripted"])
@pytest.mark.parametrize("name", PRIMITIVES)
async def test_body_that_only_awaits_is_cancelled_and_frees_at_once(name):
    primitive, started = PRIMITIVES[name](), asyncio.Event()

    async def body():
        async with primitive.ablock() as given:
            await primitive.abegin(given)
            await sync_to_async(int)()
            started.set()
            await asyncio.Event().wait()

    task = asyncio.create_task(body())
    await started.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert await asyncio.to_thread(primitive.is_free)
    await asyncio.to_thread(primitive.check_record, False, False)
