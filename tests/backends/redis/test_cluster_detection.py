"""A Redis Cluster works without the option CLUSTER."""

import pytest
from redis.crc import key_slot

from dref_django import BufferedCounter, backends
from dref_django.backends.flows import pages
from dref_django.backends.identity import store_id
from dref_django.core.commands import Acquire, Add, Read, Scan, Status, Write
from dref_django.exceptions import DRefError
from dref_django.fields.lifecycle import writes
from dref_django.refs.write_behind import write_behind
from tests.backends.redis.conftest import command
from tests.backends.redis.moving import Migration, ask
from tests.support.dead_server import DEAD_PORT
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER
from tests.support.servers import RedisCluster, RedisServer

NAMES = [f"n{number:02}" for number in range(20)]


def listed(backend):
    return [row.name for page in pages(backend, Scan("n")) for row in page]


def assert_works(backend, count=1):
    assert [backend.execute([Add(name, 1)])[0].data for name in NAMES] == [count] * len(NAMES)
    assert [reply.data for reply in backend.execute([Read(name) for name in NAMES])] == [count] * len(NAMES)
    assert {reply.status for reply in backend.execute([Acquire(name, "p/1", 10**9) for name in NAMES])} == {
        Status.APPLIED
    }
    assert listed(backend) == NAMES


def test_cluster_is_detected(make_backend, redis_cluster):
    assert_works(make_backend(URL=redis_cluster.url))


async def test_cluster_is_detected_by_an_async_call(make_backend, redis_cluster):
    replies = await make_backend(URL=redis_cluster.url).aexecute([Read(name) for name in NAMES])
    assert len(replies) == len(NAMES)


def test_first_step_over_several_slots_is_refused_with_the_way_out(make_backend, redis_cluster):
    with pytest.raises(DRefError, match="group="):
        make_backend(URL=redis_cluster.url).execute([Write("a", 1), Write("b", 1)])


def test_store_has_the_same_id_with_and_without_the_option(make_backend, redis_cluster):
    told = store_id.identify(make_backend(URL=redis_cluster.url, CLUSTER=True))
    assert store_id.identify(make_backend(URL=redis_cluster.url)) == told


def test_first_flush_of_a_process_loses_nothing(make_backend, redis_cluster):
    with installed(make_backend(URL=redis_cluster.url)):
        counters = [BufferedCounter(f"detected-{name}", flush_interval=FOR_EVER) for name in NAMES]
        for counter in counters:
            counter.increment()
        assert write_behind.flush(backends.get_backend()) == []
        assert [counter.get() for counter in counters] == [1] * len(NAMES)


def test_first_save_of_a_process_writes_all_fields(make_backend, redis_cluster):
    with installed(make_backend(URL=redis_cluster.url)) as backend:
        writes.apply(writes.PendingWrite("default", Write(name, 1)) for name in NAMES)
        assert listed(backend) == NAMES


@pytest.mark.trial
def test_single_shard_is_used_at_its_url_until_it_grows(make_backend):
    with RedisCluster(1) as cluster:
        (first,) = cluster.nodes
        ask(first, "CONFIG", "SET", "cluster-announce-port", DEAD_PORT)  # as behind a container's port mapping
        backend = make_backend(URL=cluster.url)
        assert_works(backend)
        assert ask(first, "ZRANGE", backend.keys.names, 0, -1) == NAMES  # a plain server lists a dump by it
        ask(first, "CONFIG", "SET", "cluster-require-full-coverage", "no")
        ask(first, "CLUSTER", "DELSLOTS", key_slot(backend.keys.names))
        assert backend.execute([Add("early", 1)])[0].data == 1  # no node has the index now
        ask(first, "CLUSTER", "ADDSLOTS", key_slot(backend.keys.names))
        ask(first, "CONFIG", "SET", "cluster-announce-port", 0)
        (second,) = cluster.add_nodes(1)
        for key in (backend.keys.names, backend.keys.entry(NAMES[0])):
            Migration(cluster, key_slot(key), second).run()
        assert backend.execute([Add("other", 1)])[0].data == 1  # the index is on another node now
        assert_works(backend, 2)


@pytest.mark.trial
def test_server_with_slots_but_without_the_cluster_commands(make_backend):
    with RedisCluster(1) as cluster:
        ask(cluster, "ACL", "SETUSER", "default", "-cluster")
        assert_works(make_backend(URL=cluster.url))


def test_script_raises_only_before_it_writes(make_backend):
    with RedisServer(appendonly=False) as server:
        backend = make_backend(URL=server.url)
        backend.execute([Add("old", 1)])
        command(server, "ACL", "SETUSER", "default", "resetchannels")
        assert [backend.execute([Add(name, 1)])[0].data for name in ("old", "new")] == [2, 1]
        command(server, "SET", backend.keys.names, "no index")
        with pytest.raises(DRefError, match="WRONGTYPE"):
            backend.execute([Add("newer", 1)])
        assert not command(server, "EXISTS", backend.keys.entry("newer"))
