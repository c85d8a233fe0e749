"""Every reply, number and event is the store's, command by command, with the clock as an argument."""

import random
import secrets
from collections.abc import Iterator, Sequence
from itertools import pairwise

import pytest

from dref_django.backends.postgres import PostgresBackend, background
from dref_django.backends.postgres.statements import BatchStatement, announcing
from dref_django.core.commands import (
    INT_MAX,
    INT_MIN,
    KEEP,
    RETENTION,
    Acquire,
    Add,
    Break,
    Check,
    Command,
    Delete,
    Expire,
    Find,
    Inspect,
    Read,
    Release,
    Renew,
    Reply,
    Scan,
    ScanLeases,
    Splice,
    Ttl,
    Wake,
    Write,
    check_batch,
)
from dref_django.core.store.store import Event, Store
from tests.backends.model.bystander import Bystander
from tests.backends.postgres.conftest import Database, MakeBackend
from tests.backends.postgres.increments import watching_everything

STEPS = 250
NAMES = ("a", "b", "é", "z z")
OWNERS = ("n/1", "n/2", "m/3")
START = 1_795_382_557_000_000
FORWARDS = (0, 0, 1, 5, 60, 1000, 10**6, 10**6)
BACKWARDS = (-3, -1000, -(10**6))
OVER_RETENTION = (RETENTION // 2, RETENTION)
ENTRY_KINDS = (Read, Check, Write, Write, Write, Add, Add, Delete, Expire, Find)
LEASE_KINDS = (Acquire, Acquire, Acquire, Renew, Release, Release, Inspect, Break)


@pytest.fixture(autouse=True)
def watcher(database: Database) -> Iterator[None]:
    """Without one, plain increments have no events."""
    with watching_everything(database):
        yield


@pytest.fixture(autouse=True)
def no_garbage_collection(monkeypatch: pytest.MonkeyPatch) -> None:
    """It goes by the true clock, for which everything here has expired long ago."""
    monkeypatch.setattr(background, "SWEEP_PERIOD", 1e9)


@pytest.fixture
def postgres_tables(own_postgres_tables):
    """In the shared database, a backend of an earlier test can still collect the garbage of every key prefix."""
    return own_postgres_tables


@pytest.fixture
def bystander(make_backend: MakeBackend) -> Bystander:
    bystander = Bystander(make_backend(key_prefix=f"other-{secrets.token_hex(6)}", LOCKS="lease"), START)
    bystander.occupy(NAMES, OWNERS)
    return bystander


class Commands:
    """Random commands, of which most meet what earlier ones left."""

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._versions = [0, 1]
        self._tokens = [0]
        self.finds = [Find(NAMES[0], b"12345678")]

    def learn(self, replies: Sequence[Reply]) -> None:
        self._versions += [reply.version for reply in replies if reply.version]
        self._tokens += [reply.token for reply in replies if reply.token]

    def batch(self) -> list[Command]:
        kind, count = self._chance.random(), self._chance.randint(2, 4)
        if kind < 0.55:
            return [self._entry()]
        if kind < 0.7:
            return [self._entry() for _ in range(count)]
        if kind < 0.9:
            return [self._lease() for _ in range(self._chance.randint(1, 3))]
        if kind < 0.95:
            return [Scan(self._chance.choice(("", "a", "z ")), self._chance.choice(("", "a")), 50, kind < 0.92)]
        return [ScanLeases("", self._chance.choice(("", "b")), 50)]

    def _version(self) -> int:
        return self._chance.choice(self._versions[-4:])

    def _op(self, name: str) -> bytes:
        op = self._chance.choice((b"", self._chance.randbytes(8)))
        if op:
            self.finds.append(Find(name, op))
        return op

    def _ttl(self) -> Ttl:
        return self._chance.choice((None, None, KEEP, 1, 100, 10**6, RETENTION))

    def _expect(self) -> int | None:
        return self._chance.choice((None, None, 0, self._version(), self._version()))

    def _entry(self) -> Command:
        choose = self._chance.choice
        name, kind = choose(NAMES), choose(ENTRY_KINDS)
        if kind is Read:
            return Read(name, choose((None, 0, self._version())))
        if kind is Check:
            return Check(name, choose((0, self._version())))
        if kind is Write and self._chance.random() < 0.3:
            start = self._chance.randint(0, 6)
            splice = Splice(start, start + self._chance.randint(-1, 3), choose((b"", b"XY")))
            return Write(name, splice, self._version(), self._ttl(), self._op(name))
        if kind is Write:
            data = choose((0, 1, -5, INT_MAX, INT_MIN, b"", b"abc", b"hello world" * 3))
            return Write(name, data, self._expect(), self._ttl(), self._op(name))
        if kind is Add:
            return Add(name, choose((1, -1, 7, INT_MAX, INT_MIN)), choose((0, 0, INT_MAX, -3)), self._op(name))
        if kind is Delete:
            return Delete(name, self._expect(), self._op(name))
        if kind is Expire:
            return Expire(name, choose((None, 1, 50, 10**6)), self._op(name))
        return choose(self.finds[-12:])

    def _lease(self) -> Command:
        choose = self._chance.choice
        name, owner, kind = choose(NAMES), choose(OWNERS), choose(LEASE_KINDS)
        token = choose((0, *self._tokens[-3:]))
        if kind is Acquire:
            wait = choose((0, 0, 50, 10**6, 3 * 10**6))
            return Acquire(name, owner, choose((10, 1000, 2 * 10**6)), wait, choose(("", "{}")))
        if kind is Renew:
            return Renew(name, owner, token, choose((10, 1000)))
        if kind is Release:
            return Release(name, owner, token, choose((0, 0, 500)))
        return Break(name, token) if kind is Break else Inspect(name)


class Queues(Commands):
    """Two leases that mostly have a holder and waiters."""

    def batch(self) -> list[Command]:
        return [self._queueing() for _ in range(self._chance.choice((1, 1, 1, 2)))]

    def _queueing(self) -> Command:
        choose = self._chance.choice
        name, owner = choose(NAMES[:2]), choose(OWNERS)
        return choose((Acquire(name, owner, 10**7, choose((50, 10**7, 10**7))), Release(name, owner)))


class OneEntry(Commands):
    """One entry that is often deleted or expired when the next change comes."""

    def batch(self) -> list[Command]:
        name = NAMES[0]
        op = self._op(name)
        return [self._chance.choice((Write(name, 1, None, self._ttl(), op), Add(name, 1, 0, op), Delete(name, op=op)))]


class InBulk(Commands):
    """Batches of only Writes or only Deletes, which meet absent, deleted, expired and forgotten entries."""

    def batch(self) -> list[Command]:
        choose = self._chance.choice
        names = self._chance.sample(NAMES, choose((2, 3)))
        finds = [Find(name, self._chance.randbytes(8)) for name in names]
        self.finds += finds
        values, ttls = (0, INT_MIN, b"", b"abc"), (None, None, 1, 10**6)
        writes: list[Command] = [Write(each.name, choose(values), None, choose(ttls), each.op) for each in finds]
        deletes: list[Command] = [Delete(each.name, op=each.op) for each in finds]
        expiry: list[Command] = [Expire(names[0], choose((1, 10**6)))]
        return choose((writes, deletes, expiry, [*self.finds[-60:], *map(Read, NAMES)], [self._entry()]))


def legal(batch: Sequence[Command]) -> bool:
    try:
        check_batch(batch)
    except ValueError:
        return False
    return True


def listen_in(backend: PostgresBackend, monkeypatch: pytest.MonkeyPatch) -> list[Event]:
    """The events that the backend announces, afterwards or in the statement of a rare write."""
    events: list[Event] = []

    def overheard(write, *arguments, **keywords):
        request = announcing(write, *arguments, **keywords)

        def read(rows):
            *row, is_announced = rows[0]
            if is_announced:
                events.extend(write.read([tuple(row)])[1])
            return request.read(rows)

        return BatchStatement(request.sql, request.params, read)

    monkeypatch.setattr("dref_django.backends.postgres.backend.announcing", overheard)
    monkeypatch.setattr(backend, "announce", events.extend)
    return events


@pytest.mark.parametrize(
    ("kind", "seed"),
    [*((Commands, seed) for seed in range(12)), (Queues, 3), (Queues, 7), (OneEntry, 1), (InBulk, 0), (InBulk, 1)],
)
def test_random_commands_answer_and_tell_as_the_store_does(
    kind: type[Commands], seed: int, make_backend: MakeBackend, bystander: Bystander, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The store has removed an entry that a clock set back again would still show; so never both in a run.
    moves = FORWARDS + (BACKWARDS if seed % 2 else OVER_RETENTION)
    chance = random.Random(seed)
    backend, store, commands = make_backend(LOCKS="lease"), Store(), kind(chance)
    told = listen_in(backend, monkeypatch)
    if seed % 4 > 1:  # each waiter first tries the statement for one whose turn has come
        monkeypatch.setattr(backend.listener, "woken", [Wake(name, owner) for name in NAMES for owner in OWNERS])
    now = START if seed % 3 else 1
    for _ in range(STEPS):
        now = max(1, now + chance.choice(moves))
        batch = commands.batch()
        if not legal(batch):
            continue
        told.clear()
        replies, events = store.apply(batch, now)
        assert backend.execute(batch, now=now) == replies, (batch, now)
        assert told == events, (batch, now)
        commands.learn(replies)
    assert backend.execute(commands.finds, now=now) == store.apply(commands.finds, now)[0]
    bystander.assert_unchanged()


async def test_async_twin_answers_as_the_store_does(
    make_backend: MakeBackend, bystander: Bystander, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance = random.Random(99)
    backend, store, commands = make_backend(LOCKS="lease"), Store(), Commands(chance)
    told = listen_in(backend, monkeypatch)
    now = START
    for batch in filter(legal, (commands.batch() for _ in range(STEPS))):
        now += chance.choice(FORWARDS)
        told.clear()
        replies, events = store.apply(batch, now)
        assert await backend.aexecute(batch, now=now) == replies, (batch, now)
        assert told == events, (batch, now)
        commands.learn(replies)
    bystander.assert_unchanged()


@pytest.mark.trial
def test_pages_of_a_scan_hold_every_name_once_in_the_order_of_code_points(backend: PostgresBackend) -> None:
    names = ["", "\ue000", "\ud7ff", "a", "a\U0010ffff", "a\U0010ffffz", "ab", "b", "z" * 199, "é", "日本", "😀"]
    for name in names:
        backend.execute([Write("p" + name, name.encode(), op=b"12345678")])
    backend.execute([Write("q", 1)])
    found: list[str] = []
    cursor = ""
    while True:
        (reply,) = backend.execute([Scan("p", cursor, 3, True)])
        found += [row.name for row in reply.page]
        if not (cursor := reply.cursor):
            break
    assert found == sorted("p" + name for name in names)
    (reply,) = backend.execute([Scan("pa\U0010ffff", "", 10)])
    assert [row.name for row in reply.page] == ["pa\U0010ffff", "pa\U0010ffffz"]


def test_server_clock_stamps_what_no_clock_is_given_for(backend: PostgresBackend) -> None:
    versions = [backend.execute([Add("n", 1, op=bytes([step] * 8))])[0].version for step in range(1, 30)]
    assert all(before < after for before, after in pairwise(versions))
    assert backend.execute([Write("v", b"x", ttl=10**9)])[0].left == 10**9
    (left,) = (backend.execute([Read("v")])[0].left,)
    assert left is not None
    assert 0 < left < 10**9
    assert backend.execute([Write("v", 1, ttl=KEEP, op=b"12345678")])[0].left in range(1, left + 1)
