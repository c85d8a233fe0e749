"""SHARDED_NOTICES: a change stays in its shard, and watchers still miss nothing."""

import asyncio
import secrets
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest
from django.core.exceptions import ImproperlyConfigured
from redis.crc import key_slot

from dref_django import Counter, watch
from dref_django.backends.base import Params
from dref_django.backends.redis import RedisBackend, shard_listener
from dref_django.backends.urls import entry_of
from dref_django.core.commands import Add, Append, Delete, Read, Write
from dref_django.exceptions import DRefError
from tests.backends.redis.histories import assert_linearizable
from tests.backends.redis.moving import Migration, ask
from tests.backends.redis.shards import PARTIAL, add_replicas, has_caught_up, name_on
from tests.support.kinds import installed
from tests.support.listening import Listening, until
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import RedisCluster


def connect(cluster, prefix=None, sharded=True):
    """Without a heartbeat, which would find what notifications have missed."""
    options = {"URL": [node.url for node in cluster.nodes], "CLUSTER": True, "SHARDED_NOTICES": sharded}
    prefix = prefix or secrets.token_hex(6)
    return RedisBackend(Params(key_prefix=prefix, timeout=PATIENCE / 2, heartbeat=FOR_EVER, options=options))


def is_too_old(cluster):
    return ask(cluster.nodes[0], "INFO", "server")["redis_version"].startswith("6.")


@pytest.fixture(scope="module")
def any_cluster():
    with RedisCluster(extra=PARTIAL) as made:
        yield made


@pytest.fixture
def cluster(any_cluster):
    if is_too_old(any_cluster):
        pytest.skip("needs Redis 7")
    return any_cluster


@pytest.fixture
def own_cluster(cluster):
    with RedisCluster(extra=PARTIAL) as made:
        yield made


@pytest.fixture
def backend(cluster):
    with installed(connect(cluster)) as made:
        made.execute([Read("first")])
        yield made


def broadcasts(cluster):
    return calls(cluster, "publish")


def calls(cluster, command):
    stats = (ask(node, "INFO", "commandstats") for node in cluster.nodes)
    return sum(each.get(f"cmdstat_{command}", {"calls": 0})["calls"] for each in stats)


def listeners(node, channel, kind="NUMSUB"):
    return ask(node, "PUBSUB", kind, channel)[1]


def listen_at(backend, node):
    """Puts the main connection there."""

    def chosen():
        return ("127.0.0.1", node.port)
        yield

    backend.operations.any_primary = chosen


class Watched:
    """A counter that is watched by its name, and another that is watched by a prefix, both on one node."""

    def __init__(self, stack, backend, node):
        start = f"on{node.port}"
        self.counters = [Counter(name_on(node, backend, f"{start}.{kind}.")) for kind in ("name", "prefix")]
        self.slots = [key_slot(backend.keys.entry(counter.name)) for counter in self.counters]
        self.beacons = [backend.keys.name_beacon(self.counters[0].name), backend.keys.prefix_beacon(f"{start}.prefix.")]
        for counter in self.counters:
            counter.set(0)
        patterns = (self.counters[0].name, f"{start}.prefix.*")
        self.streams = [stack.enter_context(watch(each, every=True, timeout=PATIENCE)) for each in patterns]
        assert [next(stream).value for stream in self.streams] == [0, 0]

    def hears_every_change(self):
        for counter, stream in zip(self.counters, self.streams, strict=True):
            values = [counter.increment() for _ in range(3)]
            changes = [next(stream) for _ in values]
            assert [(change.value, change.gap) for change in changes] == [(value, False) for value in values]

    def catches_up(self):
        for counter, stream in zip(self.counters, self.streams, strict=True):
            value = counter.increment()
            assert next(stream).value == value

    def wait_for_beacons(self, node):
        wait_until(lambda: all(listeners(node, each) for each in self.beacons), "the beacons", PATIENCE)


def test_option_needs_a_cluster():
    with pytest.raises(ImproperlyConfigured, match="SHARDED_NOTICES is for a cluster"):
        RedisBackend(Params(options={"URL": "redis://localhost", "SHARDED_NOTICES": True}))


def test_url_can_set_the_option():
    options = entry_of("DREF_BACKEND", "redis://localhost?cluster=true&sharded_notices=true", ())["OPTIONS"]
    assert RedisBackend(Params(options=options)).options.sharded_notices


def test_old_server_refuses_the_option_and_a_new_one_suggests_it(any_cluster):
    with closing(connect(any_cluster, sharded=False)) as plain, closing(connect(any_cluster)) as sharded:
        suggested = [message for message in plain.check() if "SHARDED_NOTICES" in (message.hint or "")]
        found = {message.id: message.msg for message in sharded.check()}
        assert "dref.I027" not in found
        if is_too_old(any_cluster):
            assert not suggested
            assert "SHARDED_NOTICES needs Redis 7" in found["dref.E020"]
            with pytest.raises(DRefError, match="SHARDED_NOTICES needs Redis 7"):
                sharded.execute([Add("n", 1)])
        else:
            assert [message.id for message in suggested] == ["dref.I027"]
            assert "dref.E020" not in found


@pytest.mark.parametrize("name", ["plain", "a.b:c", "é{%}", "group\x1fmember"])
async def test_changes_of_a_watched_name_stay_in_their_shard(cluster, backend, name):
    async with Listening(backend) as listening:
        await listening.feed.subscribe([name], [])
        before = broadcasts(cluster)
        changes = [Add(name, 1), Add(name, 1), Write(name, bytes(8)), Append(name, b"x", 99, op=b"1"), Delete(name)]
        for change in changes * 2:
            await backend.aexecute([Add("unwatched", 1)])
            await backend.aexecute([change])
        await until(lambda: listening.heard.names() == [name] * 10)
        assert broadcasts(cluster) - before <= 1  # the listener's first probe


@pytest.mark.parametrize(
    ("prefix", "inside", "outside"),
    [
        ("shop.orders.", "shop.orders.7", "shop.views"),
        ("shop:or", "shop:orders:7", "shops"),
        ("é\x1f", "é\x1fmember", "é"),
        ("sh", "shop.views", None),
        ("", "any", None),
    ],
)
async def test_only_changes_near_a_watched_prefix_go_to_all_nodes(cluster, backend, prefix, inside, outside):
    async with Listening(backend) as listening:
        await listening.feed.subscribe([inside], [prefix, prefix + "x"])
        await backend.aexecute([Add(inside, 1)])
        await listening.feed.unsubscribe([inside], [prefix + "x"])  # it has the same beacon
        await listening.feed.subscribe([], [prefix])
        await backend.aexecute([Add(inside, 1)])
        await until(lambda: any(notice.data == 2 for notice in listening.heard.notices))
        assert [notice.data for notice in listening.heard.notices] == [1, 2]
        if outside is None:
            await listening.feed.unsubscribe([], [prefix])
            beacon = backend.keys.prefix_beacon(prefix)
            await until(lambda: not any(listeners(node, beacon) for node in cluster.nodes))
        before = broadcasts(cluster)
        for _ in range(10):
            await backend.aexecute([Add(outside or inside, 1)])
        assert broadcasts(cluster) - before <= 1


@pytest.mark.trial
async def test_listener_leaves_nothing_behind(cluster, backend):
    def subscriptions():
        pattern = backend.keys.channels[:-1] + b"*watched*"
        kinds = ("CHANNELS", "SHARDCHANNELS")
        return [each for node in cluster.nodes for kind in kinds for each in ask(node, "PUBSUB", kind, pattern)]

    async with Listening(backend) as listening:
        await listening.feed.subscribe(["watched"], ["watched."])
        await listening.feed.unsubscribe(["watched"], ["watched."])
        await listening.feed.subscribe(["other"], ["other."])
        await until(lambda: not subscriptions())
        await listening.feed.subscribe(["watched"], [])
        assert subscriptions()
    await until(lambda: not subscriptions())


@pytest.mark.parametrize("forbidden", ["pubsub", "spublish"])
async def test_writer_that_may_not_use_the_shards_channels_tells_all_nodes(cluster, backend, forbidden):
    for node in cluster.nodes:
        ask(node, "ACL", "SETUSER", forbidden, "on", ">secret", "~*", "&*", "+@all", f"-{forbidden}")
    urls = [node.url.replace("//", f"//{forbidden}:secret@") for node in cluster.nodes]
    params = replace(backend.params, options={**backend.params.options, "URL": urls})
    with closing(RedisBackend(params)) as writer:
        async with Listening(backend) as listening:
            await listening.feed.subscribe([], ["shop."])
            assert (await writer.aexecute([Add("shop.views", 1)]))[0].data == 1
            await until(lambda: listening.heard.names() == ["shop.views"])


def test_watchers_hear_a_writer_without_the_option(cluster, backend):
    with ExitStack() as stack, closing(connect(cluster, backend.params.key_prefix, sharded=False)) as old:
        watched = Watched(stack, backend, cluster.nodes[1])
        for counter, stream in zip(watched.counters, watched.streams, strict=True):
            old.execute([Add(counter.name, 7)])
            assert next(stream).value == 7


@pytest.mark.parametrize("follows", [True, False])
def test_watchers_hear_every_change_while_slots_move(cluster, backend, monkeypatch, follows):
    monkeypatch.setattr(shard_listener, "POLL_SECONDS", 0.05 if follows else FOR_EVER)
    with ExitStack() as stack:
        watched = Watched(stack, backend, cluster.nodes[0])
        moves = [Migration(cluster, slot) for slot in watched.slots]
        for step in (Migration.start, Migration.move_keys, Migration.finish):
            for move in moves:
                step(move)
            watched.hears_every_change()
        if follows:
            channel = backend.keys.shard_channel(watched.counters[0].name)
            wait_until(lambda: listeners(moves[0].target, channel, "SHARDNUMSUB"), "the shard channel", PATIENCE)
            before = broadcasts(cluster)
            watched.hears_every_change()
            assert broadcasts(cluster) - before == 3  # those under the prefix


def test_changes_during_a_lost_connection_are_read(cluster, backend):
    listen_at(backend, cluster.nodes[0])
    node = cluster.nodes[1]
    with ExitStack() as stack:
        watched = Watched(stack, backend, node)
        for counter in watched.counters:  # as if their notifications were lost with the connection
            ask(node, "HINCRBY", backend.keys.entry(counter.name), "v", 1)
            ask(node, "HSET", backend.keys.entry(counter.name), "i", 5)
        ask(node, "CLIENT", "KILL", "TYPE", "PUBSUB")
        changes = [next(stream) for stream in watched.streams]
        assert [(change.value, change.gap) for change in changes] == [(5, True)] * 2


@pytest.mark.parametrize("hangs", [False, True])
async def test_subscription_waits_only_for_the_nodes_that_it_needs(cluster, backend, hangs):
    healthy, frozen = cluster.nodes[2], cluster.nodes[1]
    listen_at(backend, healthy)
    near, far = name_on(healthy, backend, "near"), name_on(frozen, backend, "far")
    async with Listening(backend) as listening:
        feed = listening.feed
        frozen.pause()
        try:
            waiting = [asyncio.create_task(feed.subscribe(*each)) for each in (([far], []), ([], ["shop."]))]
            for _ in range(2):
                await feed.subscribe([near], [])
            assert not any(each.done() for each in waiting)
            await feed.unsubscribe([far], [])
            if hangs:
                backend.operations.nodes.node_timeout = 0.1
                for prefix in ("ends the connection.", "finds none."):
                    await asyncio.wait_for(feed.subscribe([], [prefix]), PATIENCE)
        finally:
            frozen.resume()
        await asyncio.gather(*waiting, feed.subscribe([], ["last."]))
        assert not listeners(frozen, backend.keys.shard_channel(far), "SHARDNUMSUB")


async def test_node_that_is_still_confirming_subscriptions_keeps_its_connection(backend):
    async with Listening(backend) as listening:
        node, *_ = listening.feed._session._shards._nodes.values()
        backend.operations.nodes.node_timeout = 0
        confirming = asyncio.create_task(node.confirm())
        while not confirming.done():
            node._receive([b"subscribe", b"one of thousands", 1])
            await asyncio.sleep(0)
        assert confirming.result()


async def test_values_are_read_again_when_an_unheard_node_gives_away_a_slot(cluster, backend, monkeypatch, caplog):
    monkeypatch.setattr(shard_listener, "POLL_SECONDS", 0.01)
    listen_at(backend, cluster.nodes[0])
    node = cluster.nodes[1]
    name = name_on(node, backend, "n")
    async with Listening(backend) as listening:
        await listening.feed.subscribe([name], [])
        ask(node, "ACL", "SETUSER", "default", "-subscribe")
        try:
            ask(node, "CLIENT", "KILL", "TYPE", "PUBSUB")
            await until(lambda: "cannot listen to the node" in caplog.text)
            polls = calls(cluster, "cluster|shards")
            await until(lambda: calls(cluster, "cluster|shards") > polls + 10)
            assert len(listening.heard.epochs) == 1
            await asyncio.to_thread(Migration(cluster, key_slot(backend.keys.entry(name))).run)
            await listening.ups(2)
        finally:
            ask(node, "ACL", "SETUSER", "default", "+subscribe")


@pytest.mark.trial
def test_frozen_shard_holds_up_only_its_own_names(cluster, backend):
    healthy, frozen = cluster.nodes[2], cluster.nodes[1]
    listen_at(backend, healthy)
    backend.operations.nodes.node_timeout = 1.0
    with ExitStack() as stack:
        stuck, served = Watched(stack, backend, frozen), Watched(stack, backend, healthy)
        late = Counter(name_on(healthy, backend, "late"))
        frozen.pause()
        try:
            served.hears_every_change()
            with late.changes(timeout=PATIENCE) as changes:
                assert next(changes).value == 0
                late.increment()
                assert next(changes).value == 1
        finally:
            frozen.resume()
        stuck.catches_up()


@pytest.mark.trial
def test_watchers_go_on_while_a_shard_is_added_and_a_primary_is_killed(own_cluster):
    giver, victim, bystander = own_cluster.nodes
    heir = add_replicas(own_cluster)[victim]
    with installed(connect(own_cluster)) as backend, ExitStack() as stack:
        listen_at(backend, bystander)
        moving, failing, staying = (Watched(stack, backend, node) for node in (giver, victim, bystander))

        (added,) = own_cluster.add_nodes(1)
        moving.wait_for_beacons(added)
        moves = [Migration(own_cluster, slot, added) for slot in moving.slots]
        for step in (Migration.start, Migration.move_keys, Migration.finish):
            for move in moves:
                step(move)
            moving.hears_every_change()

        failing.wait_for_beacons(heir)
        wait_until(lambda: has_caught_up(victim, heir), "the replica", PATIENCE)
        victim.kill()
        moving.hears_every_change()
        staying.hears_every_change()
        ask(heir, "CLUSTER", "FAILOVER", "TAKEOVER")
        for _ in range(3):
            for each in (failing, moving, staying):
                each.catches_up()


@pytest.mark.trial
async def test_history_of_many_tasks_is_linearizable_and_watched_while_slots_move(cluster, backend):
    names = [f"crowd.{number}" for number in range(30)]
    slots = [key_slot(backend.keys.entry(name)) for name in names[:3]]
    faults = [Migration(cluster, slot).run for slot in set(slots)]
    async with Listening(backend) as listening:
        await listening.feed.subscribe(names, [])
        await assert_linearizable(names, faults)

        def is_complete(name):
            heard = sorted((each.base, each.version) for each in listening.heard.notices if each.name == name)
            versions = [0, *(version for _, version in heard)]
            return [base for base, _ in heard] + [backend.execute([Read(name)])[0].version] == versions

        await until(lambda: all(map(is_complete, names)))
