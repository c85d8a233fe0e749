"""Redis Cluster: slots, groups, moved slots, lost nodes."""

import asyncio
import secrets
from collections.abc import Iterator

import pytest
from redis.crc import key_slot

from dref_django.backends.base import Params
from dref_django.backends.redis import RedisBackend
from dref_django.core.commands import (
    Acquire,
    Add,
    Check,
    Command,
    Inspect,
    Read,
    Reply,
    Scan,
    ScanLeases,
    Status,
    Write,
)
from dref_django.exceptions import DRefError, Unavailable
from tests.backends.deadlines import two_attempts
from tests.backends.redis.moving import Migration
from tests.support.listening import Listening
from tests.support.patience import PATIENCE
from tests.support.servers import RedisCluster

NAMES = [f"n{number}" for number in range(50)]


@pytest.fixture
def backend(redis_cluster: RedisCluster) -> Iterator[RedisBackend]:
    prefix = f"test-{secrets.token_hex(6)}"
    made = RedisBackend(
        Params(key_prefix=prefix, timeout=PATIENCE, options={"URL": redis_cluster.url, "CLUSTER": True})
    )
    yield made
    made.close()


def test_step_over_several_slots_is_refused_with_the_way_out(backend: RedisBackend) -> None:
    steps: list[list[Command]] = [[Write("a", b"x"), Write("b", b"x")], [Check("a", 0), Add("b", 1)]]
    for step in steps:
        with pytest.raises(DRefError, match="group="):
            backend.execute(step)
    assert [reply.existed for reply in backend.execute([Read("a"), Read("b")])] == [False, False]


def test_group_is_changed_in_one_step(backend: RedisBackend) -> None:
    a, b = "cart\x1fa", "cart\x1fb"
    assert backend.slot(a) == backend.slot(b) == backend.slot("cart") != backend.slot("a")
    (first, second) = backend.execute([Add(a, 1), Add(b, 2)])
    assert (first.data, second.data) == (1, 2)
    refused = backend.execute([Add(a, 1), Check(b, 7)])
    assert [reply.status for reply in refused] == [Status.ABORTED, Status.CONFLICT]
    assert backend.execute([Read(a)])[0].data == 1


def test_new_leases_of_a_group_are_granted_in_one_step_on_every_node(backend):
    for group in NAMES:
        replies = backend.execute([Acquire(f"{group}\x1f{name}", "n/1", 10**9) for name in "ab"])
        assert [reply.status for reply in replies] == [Status.APPLIED] * 2


async def test_reads_and_leases_over_all_nodes_are_answered_in_order(
    backend: RedisBackend, redis_cluster: RedisCluster
) -> None:
    for number, name in enumerate(NAMES):
        backend.execute([Add(name, number)])
    holders = {backend.keys.entry(name) for name in NAMES}
    assert len({slot * len(redis_cluster.nodes) // redis_cluster.SLOTS for slot in map(key_slot, holders)}) == 3
    reads = [Read(name) for name in NAMES]
    assert [reply.data for reply in backend.execute(reads)] == list(range(len(NAMES)))
    assert await backend.aexecute(reads) == backend.execute(reads)
    assert all(reply.token for reply in backend.execute([Acquire(name, "n/1", 10**9) for name in NAMES]))
    infos = [reply.lease for reply in await backend.aexecute([Inspect(name) for name in NAMES])]
    assert [info and info.name for info in infos] == NAMES


def test_scan_goes_over_all_nodes_in_order(backend: RedisBackend) -> None:
    for name in (*NAMES, "other", "n1\x1fa", "n1\x1fb{}"):
        backend.execute([Write(name, b"xyz")])
        backend.execute([Acquire(name, "n/1", 10**9)])
    wanted = sorted(name for name in (*NAMES, "n1\x1fa", "n1\x1fb{}") if name.startswith("n1"))
    for command in (Scan, ScanLeases):
        names, after = [], ""
        while True:
            (reply,) = backend.execute([command("n1", after, 4)])
            names += [row.name for row in reply.page]
            after = reply.cursor
            if not after:
                break
        assert names == wanted
    (page,) = backend.execute([Scan("n1\x1f", values=True)])
    assert [(row.name, row.data) for row in page.page] == [("n1\x1fa", b"xyz"), ("n1\x1fb{}", b"xyz")]  # type: ignore[union-attr]


async def test_moving_slot_is_followed(backend: RedisBackend, redis_cluster: RedisCluster) -> None:
    assert backend.execute([Add("n", 1)])[0].data == 1
    assert (await backend.aexecute([Add("n", 1)]))[0].data == 2
    migration = Migration(redis_cluster, key_slot(backend.keys.entry("n")))
    migration.start()
    migration.move_keys()  # the source answers ASK now
    assert [row.name for row in backend.execute([Scan("n")])[0].page] == ["n"]
    assert backend.execute([Add("n", 1)])[0].data == 3
    assert (await backend.aexecute([Add("n", 1)]))[0].data == 4
    migration.finish()  # and now MOVED
    assert backend.execute([Add("n", 1)])[0].data == 5
    assert (await backend.aexecute([Add("n", 1)]))[0].data == 6
    migration.undo()
    assert backend.execute([Read("n")])[0].data == 6


@pytest.mark.trial
async def test_lost_node_is_said_and_found_again(backend: RedisBackend) -> None:
    with RedisCluster(appendonly=True) as cluster:
        options = {"URL": cluster.url, "CLUSTER": True}
        backend = RedisBackend(Params(options=options, timeout=PATIENCE))
        for name in NAMES:
            backend.execute([Add(name, 1)])
        await asyncio.to_thread(cluster.nodes[2].kill)
        outcomes = [attempt(backend, name) for name in NAMES]
        assert Unavailable in outcomes
        await asyncio.to_thread(cluster.nodes[2].start)
        await asyncio.to_thread(cluster.wait_until_ok)
        patient = RedisBackend(Params(options=options))
        for each in (patient, backend):
            assert [reply.data for reply in each.execute([Read(name) for name in NAMES], timeout=PATIENCE)] == [
                1
            ] * len(NAMES)
            each.close()


def attempt(backend: RedisBackend, name: str) -> object:
    try:
        with two_attempts():
            return backend.execute([Read(name)])[0].status
    except DRefError as error:
        return type(error)


async def test_changes_on_every_node_are_heard_on_one_connection(backend: RedisBackend) -> None:
    async with Listening(backend) as listening:
        await listening.feed.subscribe(NAMES[:25], ["n"])
        replies: list[Reply] = []
        for name in NAMES:
            replies += await backend.aexecute([Add(name, 1)])
        async with asyncio.timeout(PATIENCE):
            while len(listening.heard.notices) < len(NAMES):  # noqa: ASYNC110 - no event to wait for
                await asyncio.sleep(0.001)
        # Each name's own notices come in order; those of two nodes may overtake each other.
        assert sorted(listening.heard.names()) == sorted(NAMES)
        assert {notice.version for notice in listening.heard.notices} == {reply.version for reply in replies}


def test_listing_needs_no_repair(backend):
    for name in NAMES:
        backend.execute([Add(name, 1)])
    backend.repair_listing()
    assert [row.name for row in backend.execute([Scan("n", limit=99)])[0].page] == sorted(NAMES)
