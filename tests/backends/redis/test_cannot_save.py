"""A Redis that refuses writes still serves reads, and health says why."""

from contextlib import suppress

import pytest
import redis

from dref_django import Counter, Flag
from dref_django.backends.base import Params
from dref_django.backends.redis import RedisBackend
from dref_django.core.commands import Acquire, Add, Read, Scan, ScanLeases
from dref_django.exceptions import Unavailable
from dref_django.monitoring import health
from tests.backends.redis.conftest import command
from tests.backends.redis.sentinels import Sentinel, behind, sentinel  # noqa: F401 (a fixture)
from tests.backends.redis.snapshots import fail_to_save, save_again
from tests.management.conftest import dref
from tests.support.dead_server import DEAD_PORT
from tests.support.kinds import installed
from tests.support.listening import Listening, until
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.probes import patient_probes  # noqa: F401
from tests.support.processes import wait_until
from tests.support.servers import RedisCluster, RedisServer


@pytest.fixture
def server():
    with RedisServer(appendonly=False) as server:
        yield server
        server.kill()  # it would refuse to exit without a snapshot


def fill(backend):
    with installed(backend):
        Flag("closed").set(True)
        Counter("orders").increment(7)


def assert_readable(backend, tmp_path):
    with installed(backend):
        assert (Counter("orders").get(), Flag("closed").peek()) == (7, True)
        assert dref("backup", str(tmp_path / "refs.backup")).out.startswith("2 saved")
        with pytest.raises(Unavailable, match="does not accept writes"):
            Counter("orders").increment()
        wait_until(lambda: health.check().state == "DEGRADED", "the listener to catch up", PATIENCE)
        (reason,) = health.check().reasons
        assert "does not accept writes" in reason
        assert "MISCONF" in reason
        assert dref("status").code == 0


def test_new_process_reads_and_backs_up(server, make_backend, tmp_path):
    fill(make_backend(URL=server.url))
    fail_to_save(server)
    assert_readable(make_backend(URL=server.url), tmp_path)


def test_doctor_does_not_blame_permissions(server, make_backend):
    fill(make_backend(URL=server.url))
    fail_to_save(server)
    with installed(make_backend(URL=server.url)):
        (failure,) = [record for record in dref("doctor", "--json").records if record["id"] == "dref.E074"]
    assert "MISCONF" in failure["message"]
    assert not failure["hint"]


async def test_listener_stays_up_and_receives_the_first_change_afterwards(server, make_backend):
    make_backend(URL=server.url).execute([Add("n", 1)])
    fail_to_save(server)
    backend = make_backend(URL=server.url)
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["n"], ["shop."])
        assert (await backend.aexecute([Read("n")]))[0].data == 1
        save_again(server)
        await backend.aexecute([Add("n", 1)])
        await until(lambda: listening.heard.names() == ["n"])
    assert not listening.heard.downs


def test_listing_passes_over_names_whose_keys_have_expired(server, make_backend):
    backend = make_backend(URL=server.url)
    backend.execute([Add("gone", 1), Add("kept", 1)])
    backend.execute([Acquire("gone", "me", 10**9), Acquire("kept", "me", 10**9)])
    command(server, "DEL", backend.keys.entry("gone"), backend.keys.lease("gone"))
    fail_to_save(server)
    for scan in (Scan(""), ScanLeases("")):
        assert [each.name for each in backend.execute([scan])[0].page] == ["kept"]


@pytest.mark.parametrize(("setting", "cause"), [("maxmemory", "maxmemory"), ("min-replicas-to-write", "NOREPLICAS")])
def test_health_is_degraded_for_as_long_as_writes_are_refused(server, make_backend, setting, cause):
    rules = make_backend(key_prefix="dref").keys.acl.split()
    command(server, "ACL", "SETUSER", "site", "on", ">secret", *rules)
    with installed(make_backend(URL=server.url.replace("//", "//site:secret@"), key_prefix="dref")):
        assert health.check().state == "READY"
        command(server, "CONFIG", "SET", setting, "1")
        found = health.check()
        assert found.state == "DEGRADED"
        assert cause in found.reasons[0]
        command(server, "CONFIG", "SET", setting, "0")
        assert health.check().state == "READY"


@pytest.mark.trial
@pytest.mark.parametrize("sharded", [False, True])
def test_cluster_is_read_and_backed_up(sharded, tmp_path, caplog):
    with RedisCluster() as cluster:
        if sharded and command(cluster, "INFO", "server")["redis_version"].startswith("6."):
            pytest.skip("needs Redis 7")
        options = {"URL": cluster.url, "CLUSTER": True, "SHARDED_NOTICES": sharded}
        params = Params(timeout=PATIENCE, heartbeat=FOR_EVER, options=options)
        fill(RedisBackend(params))
        for node in cluster.nodes:
            fail_to_save(node)
        assert_readable(RedisBackend(params), tmp_path)
        assert "cannot listen" not in caplog.text
        cluster.kill()


@pytest.mark.trial
def test_primary_that_the_sentinels_call_down_is_read(server, make_backend, tmp_path):
    """They do so because it refuses their PING. No replica can take over."""
    watching = Sentinel(tmp_path, server)
    with watching.running():
        fill(make_backend(URL=server.url))
        fail_to_save(server)
        watching.allow_fail_over()
        with redis.Redis("127.0.0.1", watching.port) as client:
            wait_until(lambda: client.sentinel_master("shop")["is_odown"], "the Sentinel to notice", PATIENCE)
        assert_readable(behind(make_backend, watching.port), tmp_path)


@pytest.mark.trial
def test_process_that_misses_the_fail_over_leaves_the_primary_that_cannot_save(sentinel, make_backend):  # noqa: F811
    watching, primary = sentinel
    watching.ask("ACL", "SETUSER", "default", "-subscribe")
    backend = behind(make_backend, watching.port)
    backend.execute([Add("n", 1)])
    fail_to_save(primary)
    watching.allow_fail_over()

    def writes():
        try:
            return backend.execute([Add("n", 1)])[0].data
        except Unavailable:
            return False

    wait_until(writes, "a write on the new primary", PATIENCE)
    assert backend.resolve(None, FOR_EVER)[1] != primary.port
    primary.kill()


@pytest.mark.parametrize("spoil", [fail_to_save, lambda old: command(old, "REPLICAOF", "127.0.0.1", DEAD_PORT)])
def test_refused_write_makes_the_process_ask_the_sentinels(server, make_backend, tmp_path, spoil):
    watching = Sentinel(tmp_path, server)
    with watching.running(), RedisServer(appendonly=False) as other:
        backend = behind(make_backend, watching.port)
        backend.execute([Add("n", 1)])
        wait_until(watching.has_listener, "the subscription", PATIENCE)
        watching.ask("SENTINEL", "REMOVE", "shop")  # so that no failover is announced
        watching.ask("SENTINEL", "MONITOR", "shop", "127.0.0.1", other.port, 1)
        spoil(server)
        with suppress(Unavailable):
            backend.execute([Add("first", 1)])
        assert backend.execute([Add("n", 5)])[0].data == 5
