"""A shard that is down affects only its own names."""

import asyncio
import itertools
import secrets
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from redis.crc import key_slot

from dref_django import Counter, LockLost, LockTimeout, ReadWriteLock, Unavailable, lock
from dref_django.backends.base import Params
from dref_django.backends.identity import store_id
from dref_django.backends.memory import MemoryBackend
from dref_django.backends.redis import RedisBackend
from dref_django.backups.copy import Copier
from dref_django.core.commands import Add, Read, Scan
from dref_django.locks.inspection import break_lock, lock_info
from dref_django.streams.hub import get_hub
from dref_django.testing import ManualClock
from tests.backends.deadlines import time_limit
from tests.backends.redis.moving import Migration, ask, has_slot
from tests.backends.redis.shards import PARTIAL, add_replicas, has_caught_up, name_on
from tests.live.client import Client
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import RedisCluster


def connect(cluster, prefix=None, **params):
    params = {"timeout": PATIENCE / 2, "heartbeat": FOR_EVER, **params}
    return RedisBackend(Params(key_prefix=prefix or secrets.token_hex(6), options={"URL": cluster.url}, **params))


@pytest.fixture(scope="module")
def cluster():
    with RedisCluster(extra=PARTIAL) as made:
        yield made


@pytest.fixture
def shard(cluster):
    """The shard that a test freezes."""
    yield cluster.nodes[1]
    cluster.nodes[1].resume()


@pytest.fixture
def prefix(cluster, shard):
    """A key prefix whose layout key is on that shard."""
    prefixes = (secrets.token_hex(6) for _ in itertools.count())
    return next(each for each in prefixes if has_slot(shard, key_slot(f"{each}:".encode())))


@pytest.fixture
def backend(cluster, prefix):
    """Waits briefly for a node that it can do without, and long for the others."""
    with installed(connect(cluster, prefix)) as made:
        made.operations.nodes.node_timeout = 1.0
        made.operations.nodes.mark_failed(("127.0.0.1", cluster.nodes[1].port))  # is asked last for the slot map
        yield made


def test_new_process_counts_and_locks_without_the_shard_of_the_layout_key(cluster, shard, backend):
    healthy = cluster.nodes[2]
    counter, prices = name_on(healthy, backend, "n"), name_on(healthy, backend, "prices", "rwlock:")
    shard.pause()
    assert Counter(counter).increment() == 1
    with ReadWriteLock(prices).write():
        pass


@pytest.mark.trial
def test_what_needs_every_shard_fails_and_proves_nothing(shard, backend):
    before = store_id.identify(backend)
    shard.pause()
    for read_all in (lambda: backend.execute([Scan()]), lambda: store_id.identify(backend)):
        with time_limit(backend, 0.3), pytest.raises(Unavailable):
            read_all()
    shard.resume()
    assert store_id.identify(backend) == before


@pytest.mark.trial
def test_epoch_covers_every_shard_and_outlasts_one_that_is_down(cluster, backend, request):
    def epoch():
        return backend.run(backend.operations.state(), time.monotonic() + PATIENCE).epoch

    def history(node):
        return ask(node, "INFO", "replication")["master_replid"]

    backend.execute([Read("first")])  # detects the cluster
    first = epoch()
    node = max(cluster.nodes, key=history)
    old = history(node)
    with socket.create_connection(("127.0.0.1", node.port)) as replica:  # the first one starts a new history
        replica.sendall(b"PSYNC ? -1\r\n")
        wait_until(lambda: history(node) != old, "a new replication id", PATIENCE)
    second = epoch()
    assert second != first
    asked_first = min(cluster.nodes, key=lambda each: each.port)
    request.addfinalizer(asked_first.resume)
    asked_first.pause()
    assert epoch() == second
    assert backend.evictions() == {}


def test_watchers_of_other_shards_are_served(cluster, shard, backend):
    stuck, first, second = (
        Counter(name_on(node, backend, start), unavailable="default")
        for node, start in ((shard, "stuck"), (cluster.nodes[0], "first"), (cluster.nodes[2], "second"))
    )
    for counter in (stuck, first, second):
        counter.set(5)
    shard.pause()
    backend.operations.nodes.mark_failed(("127.0.0.1", shard.port))
    hub = get_hub(backend)
    waiting = hub.keep_near(stuck.name)
    hub.give_up(stuck.name, Unavailable("as after a peek() that has waited for TIMEOUT"))
    assert (stuck.peek(), first.peek()) == (0, 5)
    with second.changes(timeout=PATIENCE) as changes:
        assert next(changes).value == 5
        second.increment()
        assert next(changes).value == 6
    shard.resume()
    waiting.result(PATIENCE)
    assert stuck.peek() == 5


@pytest.mark.trial
def test_shard_that_restarts_during_a_release_reports_only_a_real_loss():
    with RedisCluster(appendonly=True, extra=PARTIAL) as cluster, installed(connect(cluster)) as backend:
        shard = cluster.nodes[1]
        healthy = name_on(cluster.nodes[0], backend, "from", "lock:")
        restarting = name_on(shard, backend, "to", "lock:")

        def start_during_release():
            wait_until(lambda: lock_info(healthy) is None, "the first release", PATIENCE)
            shard.start()

        def transfer(*, is_broken):
            with ThreadPoolExecutor(1) as pool, lock(healthy, restarting, ttl=FOR_EVER):
                if is_broken:
                    break_lock(restarting)
                shard.stop()
                pool.submit(start_during_release)

        with pytest.raises(LockLost, match=restarting):
            transfer(is_broken=True)
        cluster.wait_until_ok()
        transfer(is_broken=False)
        assert lock_info(restarting) is None


def test_locks_of_other_shards_are_renewed(cluster, shard, backend):
    backend.clock = clock = ManualClock()
    stuck, *others = (
        lock(name_on(node, backend, "job", "lock:"), ttl=FOR_EVER).acquire() for node in (shard, *cluster.nodes[::2])
    )
    wait_until(lambda: get_hub(backend).start() and get_hub(backend).status == "READY", "the listener", PATIENCE)
    shard.pause()

    def renewed():
        clock.advance(1)
        return all(held.remaining() > FOR_EVER * 0.6 for held in others)

    with time_limit(backend, 0.3):
        clock.advance(FOR_EVER / 2)
        wait_until(renewed, "the renewal", PATIENCE)
    assert stuck.remaining() <= FOR_EVER / 2
    shard.resume()


class Site:
    """A counter and a held lock on each primary, and a copy of the counters."""

    def __init__(self, backend, primaries):
        self.backend = backend
        self.counters = {node: Counter(name_on(node, backend, "test.views")) for node in primaries}
        self.locks = {node: lock(name_on(node, backend, "job", "lock:"), ttl=FOR_EVER) for node in primaries}
        self.held = {node: each.acquire() for node, each in self.locks.items()}
        self.counts = {counter.name: 0 for counter in self.counters.values()}
        self.target = MemoryBackend(Params(key_prefix=secrets.token_hex(6)))
        self.copier = Copier(backend, self.target)

    async def use(self, page, nodes):
        """Each increment counts once and reaches the page, and each lock still has its one holder."""
        for node in nodes:
            counter = self.counters[node]
            self.counts[counter.name] += 1
            assert await counter.aincrement() == self.counts[counter.name]
            await page.until(counter.name, self.counts[counter.name])
            with pytest.raises(LockTimeout):
                await asyncio.to_thread(lock(self.locks[node].names[0]).acquire, timeout=0)
            self.held[node].check()

    async def copy(self):
        await asyncio.to_thread(self.copier.refresh)
        assert {name: self.target.execute([Read(name)])[0].data for name in self.counts} == self.counts


@pytest.mark.trial
async def test_site_goes_on_while_a_shard_is_added_and_another_is_killed(settings, django_db_blocker):
    settings.ALLOWED_HOSTS, settings.DREF_POLICY = ["testserver"], "tests.live.client.OnlyTest"
    with (
        RedisCluster(extra=PARTIAL) as cluster,
        django_db_blocker.unblock(),
        installed(connect(cluster, heartbeat=0.5)) as backend,
    ):
        primaries = giver, victim, bystander = list(cluster.nodes)
        replicas = await asyncio.to_thread(add_replicas, cluster)
        site = await asyncio.to_thread(Site, backend, primaries)
        busy, stop = name_on(giver, backend, "busy"), threading.Event()

        def keep_counting():
            count = 0
            while not stop.wait(0.01):
                count += 1
                assert backend.execute([Add(busy, 1)])[0].data == count

        counting = asyncio.ensure_future(asyncio.to_thread(keep_counting))
        try:
            async with Client() as page:
                await page.say("watch", names=list(site.counts))
                await site.use(page, primaries)
                await site.copy()

                (added,) = await asyncio.to_thread(cluster.add_nodes, 1)
                names = (site.counters[giver].name, site.held[giver].lease, busy)
                moves = [Migration(cluster, slot, added) for slot in {key_slot(backend.keys.entry(n)) for n in names}]
                for step in (Migration.start, Migration.move_keys):
                    for move in moves:
                        await asyncio.to_thread(step, move)
                    await site.use(page, primaries)
                    await site.copy()

                await asyncio.to_thread(wait_until, lambda: has_caught_up(victim, replicas[victim]), "", PATIENCE)
                await asyncio.to_thread(victim.kill)
                await site.use(page, [giver, bystander])
                for move in moves:
                    move.nodes.remove(victim)
                    await asyncio.to_thread(move.finish)
                await site.use(page, [giver, bystander])

                copying = asyncio.ensure_future(site.copy())  # waits for the dead shard, and deletes nothing
                ask(replicas[victim], "CLUSTER", "FAILOVER", "TAKEOVER")
                await copying
                await site.use(page, primaries)
                await site.copy()
        finally:
            stop.set()
            await counting
        for node, held in site.held.items():
            await site.locks[node].arelease(held)  # raises if the lease was lost


def test_thawed_process_reads_its_copies_on_the_other_shards(cluster, shard, backend, freezer, monkeypatch):
    lost, kept = (Counter(name_on(node, backend, "n")) for node in (shard, cluster.nodes[2]))
    lost.set(1)
    assert (lost.peek(), kept.peek()) == (1, 0)
    monkeypatch.setattr(get_hub(backend), "notice", lambda notices: None)
    backend.execute([Add(kept.name, 5)])
    shard.pause()
    freezer.freeze()
    with time_limit(backend, 0.2):
        assert lost.peek() == 1
    assert kept.peek() == 5
