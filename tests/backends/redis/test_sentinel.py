"""Sentinel: the primary is asked for, and found again after a fail-over."""

# ruff: noqa: F811 -- the fixtures are imported

import asyncio

import pytest
import redis

from dref_django.backends.base import Params
from dref_django.backends.redis import RedisBackend
from dref_django.backends.redis import sentinel as following
from dref_django.core.commands import Add, Read
from dref_django.exceptions import Unavailable
from tests.backends.deadlines import two_attempts
from tests.backends.redis.sentinels import Sentinel, behind, keep_role, sentinel  # noqa: F401
from tests.support.dead_server import DEAD_PORT
from tests.support.listening import Listening, until
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import RedisServer


@pytest.mark.trial
async def test_primary_is_found_again_after_a_fail_over(sentinel: tuple[Sentinel, RedisServer]) -> None:
    watching, primary = sentinel
    options = {"URL": "redis://shop/0", "SENTINELS": [("127.0.0.1", watching.port)], "WAIT_REPLICAS": 1}
    backend = RedisBackend(Params(options=options, timeout=PATIENCE, heartbeat=0.5))
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["n"], [])
        assert backend.execute([Add("n", 1)])[0].data == 1
        assert (await backend.aexecute([Add("n", 1)]))[0].data == 2
        await asyncio.to_thread(primary.kill)
        watching.allow_fail_over()
        # No replica is left that could confirm anything.
        alone = RedisBackend(Params(options={**options, "WAIT_REPLICAS": 0}, timeout=PATIENCE))
        assert (await alone.aexecute([Add("n", 1, op=b"12345678")]))[0].data == 3
        assert (await asyncio.to_thread(alone.execute, [Read("n")]))[0].data == 3
        await listening.ups(2)
        assert len(set(listening.heard.epochs)) == 2
        await alone.aexecute([Add("n", 1)])
        async with asyncio.timeout(PATIENCE):
            while not listening.heard.notices or listening.heard.notices[-1].data != 4:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
    alone.close()
    backend.close()


def test_unknown_primary_is_said_in_time(sentinel: tuple[Sentinel, RedisServer]) -> None:
    watching, _ = sentinel
    options = {"URL": "redis://other/0", "SENTINELS": [("127.0.0.1", watching.port)]}
    backend = RedisBackend(Params(options=options, timeout=PATIENCE))
    with two_attempts(), pytest.raises(Unavailable, match="No master found for 'other'"):
        backend.execute([Add("n", 1)])


async def test_planned_fail_over_is_followed_while_the_old_primary_still_accepts_writes(sentinel, make_backend):
    watching, primary = sentinel
    watching.ask("SENTINEL", "SET", "shop", "failover-timeout", 3_600_000)
    keep_role(primary)
    replica = watching.replica()
    backend = behind(make_backend, watching.port)
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["n"], [])
        backend.execute([Add("before", 1)])
        await until(watching.has_listener)
        await until(watching.begins_fail_over)
        await listening.ups(2)
        assert listening.heard.downs == ["the Sentinels have named another primary"]
        backend.execute([Add("n", 1)])
        await backend.aexecute([Add("n", 1)])
        await until(lambda: len(listening.heard.notices) == 2)
    assert make_backend(URL=replica.url).execute([Read("n")])[0].data == 2
    assert not make_backend(URL=primary.url).execute([Read("n")])[0].existed
    backend.close()
    await until(lambda: not watching.has_listener())


def test_calls_wait_from_the_choice_of_a_replica_until_the_fail_over_ends(sentinel, make_backend, monkeypatch):
    monkeypatch.setattr(following, "FAIL_OVER_SECONDS", FOR_EVER)
    watching, _ = sentinel
    watching.ask("SENTINEL", "SET", "shop", "failover-timeout", 3_600_000)
    keep_role(watching.replica())
    backend = behind(make_backend, watching.port)
    acknowledged = [backend.execute([Add("n", 1)])]
    wait_until(watching.has_listener, "the subscription", PATIENCE)
    wait_until(watching.begins_fail_over, "the fail-over", PATIENCE)
    with two_attempts(), pytest.raises(Unavailable, match="a failover is in progress"):
        wait_until(lambda: acknowledged.append(backend.execute([Add("n", 1)])), "the announcement", PATIENCE)
    watching.ask("SENTINEL", "SET", "shop", "failover-timeout", 1)  # it gives up
    assert backend.execute([Add("n", 1)])[0].data == len(acknowledged) + 1


def test_fail_over_whose_announcement_was_missed_is_noticed_at_the_next_subscription(sentinel, make_backend):
    watching, _ = sentinel
    backend = behind(make_backend, watching.port)
    backend.execute([Add("n", 1)])
    wait_until(watching.has_listener, "the subscription", PATIENCE)
    with RedisServer(appendonly=False) as other:
        make_backend(URL=other.url).execute([Add("n", 7)])
        watching.ask("SENTINEL", "REMOVE", "shop")
        watching.ask("SENTINEL", "MONITOR", "shop", "127.0.0.1", other.port, 1)
        watching.ask("CLIENT", "KILL", "TYPE", "pubsub")
        wait_until(lambda: backend.execute([Read("n")])[0].data == 7, "the other server", PATIENCE)


async def test_failing_sentinel_is_not_asked_again(sentinel, make_backend, monkeypatch):
    watching, _ = sentinel
    asked_first, discover = [], redis.sentinel.Sentinel.discover_master

    def noted(client, name):
        asked_first.append(client.sentinels[0].connection_pool.connection_kwargs["port"])
        return discover(client, name)

    monkeypatch.setattr(redis.sentinel.Sentinel, "discover_master", noted)
    backend = behind(make_backend, DEAD_PORT, watching.port)
    backend.execute([Add("n", 1)])
    await asyncio.gather(*(backend.aexecute([Add("n", 1)]) for _ in range(50)))
    assert asked_first == [DEAD_PORT], "new connections go to the known primary"
    backend.close()
    assert (await backend.aexecute([Read("n")]))[0].data == 51
    assert asked_first == [DEAD_PORT, watching.port]
    backend.close()


def test_sentinel_that_refuses_the_subscription_is_named(sentinel, make_backend, settings, caplog):
    watching, _ = sentinel
    watching.ask("ACL", "SETUSER", "app", "on", ">pw", "+@all", "resetchannels")
    cache = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": "redis://shop/0"}
    settings.CACHES = {"default": cache}
    credentials = {"username": "app", "password": "pw"}
    backend = make_backend(CACHE_ALIAS="default", SENTINELS=[("127.0.0.1", watching.port)], SENTINEL_KWARGS=credentials)
    assert backend.execute([Add("n", 1)])[0].data == 1
    wait_until(lambda: "cannot subscribe to the Sentinel" in caplog.text, "the warning", PATIENCE)
    backend.close()
