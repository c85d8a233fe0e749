"""The pings on an idle connection end with their event loop."""

import asyncio
from contextlib import closing

import pytest

from dref_django.backends.redis import keep_alive
from dref_django.core.commands import Read
from tests.support.kinds import make
from tests.support.listening import until
from tests.support.patience import FOR_EVER
from tests.support.proxy import TcpProxy
from tests.support.servers import RedisServer


@pytest.fixture(autouse=True)
def _ping_at_every_step_of_the_loop(monkeypatch):
    monkeypatch.setattr(keep_alive, "INTERVAL", 0)


def test_no_ping_starts_while_the_loop_shuts_down(backend):
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        runner.run(backend.aexecute([Read("n")]))
    assert asyncio.all_tasks(loop) == set()


def test_unanswered_ping_ends_with_the_loop(request, monkeypatch):
    monkeypatch.setattr("dref_django.backends.redis.pools.IDLE_SECONDS", FOR_EVER)
    with RedisServer() as server, TcpProxy("127.0.0.1", server.port) as proxy:
        backend = make("redis", request, options={"URL": proxy.through(server.url)}, timeout=FOR_EVER)
        with closing(backend), closing(asyncio.new_event_loop()) as loop:
            loop.run_until_complete(backend.aexecute([Read("n")]))
            proxy.isolate(b"")
            pool = backend._loops[loop]._pools[None]
            loop.run_until_complete(until(lambda: pool._callers))
            loop.run_until_complete(loop.shutdown_asyncgens())
    assert asyncio.all_tasks(loop) == set()
