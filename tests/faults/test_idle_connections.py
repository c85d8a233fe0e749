"""One connection stays ready between calls, and does no harm if it is dropped meanwhile."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from dref_django import Counter, backends
from dref_django.backends.postgres import background, pool
from dref_django.backends.redis import backend as redis_backend
from dref_django.backends.redis import connection, keep_alive, pools
from tests.support.listening import until
from tests.support.patience import PATIENCE


class Site:
    """A process whose pools have a clock that only the test moves."""

    def __init__(self, lab, is_async):
        self.lab = lab
        self.is_async = is_async
        self.now = time.monotonic()

    async def increment(self):
        counter = Counter("counted", using=self.alias)
        if self.is_async:
            total = await counter.aincrement()
        else:
            total = await asyncio.to_thread(counter.increment)
        await asyncio.to_thread(self.lab.finish_background_work, self.alias)
        return total

    def idle_connections(self):
        backend = backends.get_backend(self.alias)
        if self.lab.kind == "postgres":
            return list(backend.pool._idle)
        owner = backend._loop_pools() if self.is_async else backend
        return list(owner._pools[None]._idle)

    async def stay_quiet(self, seconds):
        for _ in range(seconds // 6):
            self.now += 6
            await until(lambda: any(each.used == self.now for each in self.idle_connections()))


@pytest.fixture(params=["sync", "async"])
def site(server_lab, request, monkeypatch):
    site = Site(server_lab, request.param == "async")
    for module in (pool, pools, connection, keep_alive, redis_backend):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: site.now))
    monkeypatch.setattr(keep_alive, "INTERVAL", 0.01)
    monkeypatch.setattr(background, "TICK", 0.01)
    with server_lab.here(options=server_lab.one_connection, timeout=10 * PATIENCE, heartbeat=15) as site.alias:
        yield site


async def test_call_after_a_quiet_minute_opens_no_connection(site):
    await site.increment()
    await site.stay_quiet(60)
    assert await site.increment() == 2
    assert site.lab.proxy.accepted == 1


@pytest.mark.parametrize("server_lab", ["redis"], indirect=True)
async def test_call_after_a_pause_does_not_check_the_server_first(site):
    await site.increment()
    await site.stay_quiet(18)
    await until(lambda: backends.get_backend(site.alias)._next_check > site.now)
    checked = site.lab.proxy.drop_requests(b"PUBLISH\r\n")
    assert await site.increment() == 2
    assert not checked.is_set()


async def test_pings_end_after_three_minutes(site):
    await site.increment()
    await site.stay_quiet(174)
    for _ in range(3):
        site.now += 7
        await asyncio.sleep(0.03)  # time for a ping that must not come
    assert await site.increment() == 2
    assert site.lab.proxy.accepted == 2


async def test_connection_that_was_closed_meanwhile_causes_no_error(site):
    await site.increment()
    await site.stay_quiet(12)
    site.lab.proxy.cut()
    assert await site.increment() == 2


async def test_connection_that_a_proxy_has_forgotten_fails_a_ping_and_no_call(site):
    await site.increment()
    reset = site.lab.proxy.drop_requests()
    site.now += 6
    await until(reset.is_set)
    assert await site.increment() == 2


async def test_process_that_was_frozen_does_not_trust_its_connection(site):
    await site.increment()
    assert site.lab.proxy.isolate(b"") == 1
    site.now += 60
    assert await site.increment() == 2


@pytest.mark.parametrize("server_lab", ["postgres"], indirect=True)
async def test_server_that_is_short_of_connections_gets_the_idle_one_back(site, monkeypatch):
    monkeypatch.setattr(pool, "HIGH_USAGE", 0.001)
    await site.increment()
    site.now += 6
    await until(lambda: site.lab.proxy.connections == 0)
