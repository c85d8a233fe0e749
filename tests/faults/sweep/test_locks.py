"""Locks of all kinds, `once` and presence."""

from functools import partial

import pytest
from django.db.transaction import atomic

from dref_django import Election, Partitions, Presence, ReadWriteLock, Semaphore, lock, once
from dref_django.core.commands import Acquire
from dref_django.locks import inspection
from tests.faults.sweep.exceptions import LEAVE, ONCE, RELEASE
from tests.faults.sweep.outages import BRIEF_LEASE
from tests.fields.shop.models import Author
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

LOCKS = {
    "lock": lambda: lock("a", ttl=FOR_EVER, timeout=0),
    "several": lambda: lock("a", "b", ttl=FOR_EVER, timeout=0),
    "semaphore": lambda: Semaphore("a", 2, ttl=FOR_EVER, timeout=0),
    "read": lambda: ReadWriteLock("a", ttl=FOR_EVER, timeout=0).read(),
    "write": lambda: ReadWriteLock("a", ttl=FOR_EVER, timeout=0).write(),
    "election": lambda: Election("a", ttl=FOR_EVER).lead(timeout=0),
}


def hold_elsewhere(backend, name):
    backend.execute([Acquire(f"lock:{name}", "another/1", BRIEF_LEASE)])


@pytest.mark.parametrize("kind", LOCKS)
def test_block(sweep, within, kind):
    runs = []
    sweep(lambda: within(LOCKS[kind](), runs.append), lambda: len(runs), runs.clear)


@pytest.mark.parametrize("kind", ["lock", "write"])
def test_block_that_fails(sweep, within, kind):
    sweep(lambda: within(LOCKS[kind](), lambda held: sweep.fail()))


def test_second_of_several_locks_is_taken(sweep, within):
    sweep(lambda: within(LOCKS["several"](), lambda held: None), prepare=lambda: hold_elsewhere(sweep.backend, "b"))


@pytest.mark.django_db(transaction=True)
def test_lock_until_the_commit(sweep):
    def register():
        with atomic(), LOCKS["lock"]():
            Author.objects.create()

    sweep(register, Author.objects.count, lambda: Author.objects.all().delete())


def test_release(sweep, call):
    wanted = LOCKS["lock"]()
    handles = []
    sweep(
        lambda: call(wanted, "release", handles[-1]),
        lambda: inspection.lock_info("a") is None,
        lambda: handles.append(call(wanted, "acquire")),
        allowed=RELEASE,
    )


def test_break_lock(sweep, call):
    sweep(
        lambda: call(inspection, "break_lock", "a"),
        lambda: inspection.lock_info("a") is None,
        lambda: hold_elsewhere(sweep.backend, "a"),
    )


def test_campaign_and_resign(sweep, call):
    def lead():
        election = Election("a", ttl=FOR_EVER)
        call(election, "campaign")
        call(election, "resign")
        return election.is_leader

    sweep(lead)


def test_stop_partitions(sweep, call):
    started = []

    def start():
        sweep.backend.counts_background = True
        shares = Partitions("a", 1, ttl=FOR_EVER)
        shares.start()
        started.append(shares)
        wait_until(lambda: shares.owned, "the partition", PATIENCE)

    sweep(lambda: call(started[-1], "stop"), prepare=start)


class Job:
    def __init__(self, body):
        self.once = once("a", ttl=FOR_EVER, timeout=0)
        self.body = body

    def run(self):
        self.once.run(self.body)

    async def arun(self):
        async def body():
            self.body()

        await self.once.arun(body)


def test_once(sweep, call):
    runs = []
    job = Job(lambda: runs.append("ran"))
    sweep(lambda: call(job, "run"), lambda: (len(runs), job.once.done()), runs.clear, allowed=ONCE)


def test_once_that_fails(sweep, call):
    job = Job(sweep.fail)
    sweep(lambda: call(job, "run"), job.once.done)


@pytest.mark.django_db(transaction=True)
def test_once_in_atomic(sweep):
    job = once("a", ttl=FOR_EVER, timeout=0)

    @atomic
    def register():
        job.run(Author.objects.create)

    sweep(register, lambda: (Author.objects.count(), job.done()), lambda: Author.objects.all().delete())


def test_forget_once(sweep, call):
    job = once("a", ttl=FOR_EVER)
    sweep(lambda: call(job, "forget"), job.done, partial(job.run, list))


@pytest.mark.parametrize(("method", "member", "allowed"), [("join", "ann", None), ("leave", "bob", LEAVE)])
def test_presence(sweep, call, method, member, allowed, monkeypatch):
    monkeypatch.setattr("dref_django.locks.presence.presence_publisher.RETRY", 0.001)
    room = Presence("room", ttl=FOR_EVER)

    def prepare():
        sweep.backend.counts_background = True
        room.join("bob")

    def members():
        room.join("eve")  # waits for what the background still has to write
        return list(room.list())

    sweep(lambda: call(room, method, member), members, prepare, allowed=allowed)
