"""The pings on an idle connection end with their event loop."""

import asyncio
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from dref_django.backends.redis import keep_alive, pools
from dref_django.core.commands import Read
from tests.support.listening import until
from tests.support.patience import FOR_EVER
from tests.support.proxy import TcpProxy


@pytest.fixture(autouse=True)
def _ping_at_every_step_of_the_loop(monkeypatch):
    monkeypatch.setattr(keep_alive, "INTERVAL", 0)


def test_no_ping_starts_while_the_loop_shuts_down(backend):
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        runner.run(backend.aexecute([Read("n")]))
    assert asyncio.all_tasks(loop) == set()


def test_unanswered_ping_ends_with_the_loop(make_backend, redis_server, monkeypatch):
    monkeypatch.setattr(pools, "IDLE_SECONDS", FOR_EVER)
    address = urlsplit(redis_server.url)
    with TcpProxy(address.hostname, address.port or 6379) as proxy, closing(asyncio.new_event_loop()) as loop:
        backend = make_backend(URL=proxy.through(redis_server.url), timeout=FOR_EVER)
        loop.run_until_complete(backend.aexecute([Read("n")]))
        proxy.isolate(b"")
        pool = backend._loops[loop]._pools[None]
        loop.run_until_complete(until(lambda: pool._callers))
        loop.run_until_complete(loop.shutdown_asyncgens())
    assert asyncio.all_tasks(loop) == set()
