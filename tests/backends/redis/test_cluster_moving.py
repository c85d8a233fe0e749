"""No listing misses a name while slots move, so its callers may take a missing name as absent."""

import pytest
from redis.crc import key_slot

from dref_django import Counter, LockTimeout, Presence, ReadWriteLock, Unavailable
from dref_django.backends.base import Params
from dref_django.backends.flows import pages
from dref_django.backends.memory import MemoryBackend
from dref_django.backends.redis import listing
from dref_django.backends.redis.pools import ThreadPool
from dref_django.backups.copy import Copier
from dref_django.core.commands import RETENTION, Acquire, Inspect, Read, Scan, ScanLeases, Write
from tests.backends.deadlines import two_attempts
from tests.backends.redis.moving import Migration, ask
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.servers import RedisCluster

NAMES = [f"shop\x1f{number}" for number in range(6)]


@pytest.fixture(scope="module")
def cluster():
    with RedisCluster(2, extra=("--cluster-allow-replica-migration", "no")) as made:  # a node may be left empty
        made.add_nodes(1)
        yield made


@pytest.fixture
def backend(cluster, request):
    with installed(make("redis", request, options={"URL": cluster.url, "CLUSTER": True})) as made:
        yield made


@pytest.fixture
def migration(cluster, backend):
    """Makes the migration of a name's slot to the node without slots. The slot comes back at the end."""
    made = []

    def of(name):
        made.append(Migration(cluster, key_slot(backend.keys.entry(name)), cluster.nodes[-1]))
        return made[-1]

    yield of
    for each in made:
        if "->-" in ask(each.source, "CLUSTER", "NODES"):
            each.move_keys()
            each.finish()
        each.undo()


def listed(backend, command):
    return [row.name for page in pages(backend, command) for row in page]


@pytest.mark.trial
@pytest.mark.parametrize("limit", [None, "SLOT_KEYS", "FEW_KEYS"], ids=["small", "scanned", "indexed"])
def test_names_are_listed_at_each_step_of_a_move_to_a_new_node(backend, migration, monkeypatch, limit):
    if limit:
        monkeypatch.setattr(listing, limit, 2)
    for name in NAMES:
        backend.execute([Write(name, 1)])
        backend.execute([Acquire(name, "p/1", int(FOR_EVER * 1e6))])
    assert listed(backend, Scan("shop\x1f")) == NAMES
    move = migration("shop")
    for step in (move.start, lambda: move.move_keys(5), move.move_keys, move.finish):
        step()
        for command in (Scan("shop\x1f"), Scan("sh"), ScanLeases("shop\x1f"), ScanLeases("sh")):
            assert listed(backend, command) == NAMES
        assert all(reply.lease for reply in backend.execute([Inspect(name) for name in NAMES]))


@pytest.mark.parametrize("moved", [0, 3, 1000])
def test_name_that_is_made_while_an_indexed_group_moves_is_found(backend, migration, monkeypatch, moved):
    monkeypatch.setattr(listing, "FEW_KEYS", 2)
    backend.execute([Write(name, 1) for name in NAMES[1:]])
    assert listed(backend, Scan("shop\x1f")) == NAMES[1:]
    move = migration("shop")
    move.start()
    move.move_keys(moved)
    backend.execute([Write(NAMES[0], 1)])
    for step in (int, move.move_keys, move.finish, int):
        step()
        assert listed(backend, Scan("shop\x1f")) == NAMES


@pytest.mark.parametrize("and_back", [False, True])
def test_names_that_move_during_a_listing_are_found(backend, migration, monkeypatch, and_back):
    for name in NAMES:
        backend.execute([Write(name, 1)])
    move, exchange, scans = migration("shop"), ThreadPool.exchange, []

    def move_away_from_each_scan(pool, payload, replies, deadline):
        is_first = b"SCAN" in payload and pool._address[1] == move.source.port and not scans
        if is_first:
            scans.append(move.run())
        answers = exchange(pool, payload, replies, deadline)
        if is_first and and_back:
            move.undo()
        return answers

    monkeypatch.setattr(ThreadPool, "exchange", move_away_from_each_scan)
    assert listed(backend, Scan("sh")) == NAMES
    assert scans
    if and_back:
        move.run()


def test_nodes_that_hide_the_cluster_are_scanned_to_the_end(backend, cluster, migration, monkeypatch):
    monkeypatch.setattr(listing, "SCAN_STEP", 1)
    names = [f"n{number:02}" for number in range(30)]
    for name in names:
        backend.execute([Write(name, 1)])
    assert listed(backend, Scan("n")) == names
    migration(names[0]).run()  # to a node that the backend does not know yet
    exchange = ThreadPool.exchange

    def refuse_nodes(pool, payload, replies, deadline):
        return exchange(pool, payload.replace(b"NODES", b"OTHER"), replies, deadline)

    monkeypatch.setattr(ThreadPool, "exchange", refuse_nodes)
    assert listed(backend, Scan("n")) == names


def test_transaction_on_a_half_moved_slot_waits_and_reads_go_on(backend, migration):
    backend.execute([Write(name, 1) for name in NAMES])
    move = migration("shop")
    move.start()
    move.move_keys(3)
    with two_attempts(), pytest.raises(Unavailable):
        backend.execute([Write(name, 2) for name in NAMES])
    assert [reply.data for reply in backend.execute([Read(name) for name in NAMES])] == [1] * len(NAMES)


def test_slot_is_listed_without_a_scan(backend, monkeypatch):
    backend.execute([Write(NAMES[0], 1)])
    monkeypatch.setattr(listing.Lister, "_scan", None)
    assert listed(backend, Scan("shop\x1f")) == NAMES[:1]


def test_writer_waits_for_a_reader_whose_slot_is_moving(migration):
    prices = ReadWriteLock("prices", ttl=FOR_EVER)
    with prices.read():
        move = migration("rwlock:prices")
        move.start()
        move.move_keys()
        with pytest.raises(LockTimeout):
            prices.write().acquire(timeout=0)
    with prices.write(timeout=0):
        pass


def test_members_stay_present_while_their_slot_is_moving(migration):
    room = Presence("room", ttl=FOR_EVER)
    room.join("ann")
    move = migration("dref.presence")
    move.start()
    move.move_keys()
    assert room.list() == {"ann": {}}


def test_copy_deletes_nothing_whose_slot_is_moving(backend, migration):
    Counter("stock").set(5)
    target = MemoryBackend(Params(key_prefix=backend.params.key_prefix + "-copy"))
    copier = Copier(backend, target)
    copier.refresh()
    move = migration("stock")
    move.start()
    move.move_keys()
    assert copier.refresh() == 0
    assert target.execute([Read("stock")])[0].data == 5


def test_long_expired_name_is_written_again_while_its_slot_is_moving(backend, migration):
    backend.execute([Write("old", b"before", ttl=1000)], now=10**15)
    migration("old").start()
    later = 10**15 + 2 * RETENTION
    backend.execute([Write("old", 7)], now=later)
    (read,) = backend.execute([Read("old")], now=later)
    assert (read.data, read.left) == (7, None)


def test_calls_go_on_while_the_layout_key_is_moving(backend, migration):
    backend.execute([Write("a", 1)])
    move = migration("")
    move.start()
    move.move_keys()
    backend.close()
    backend.after_fork()  # forgets that it has checked the layout
    assert backend.execute([Read("a")])[0].data == 1
    for step in (int, move.finish):
        step()
        assert backend.why_read_only(PATIENCE) == ()
