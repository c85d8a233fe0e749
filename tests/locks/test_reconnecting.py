"""Redis comes back from a snapshot that is older than a lock. The holder must not wait for its next renewal."""

import asyncio

import pytest
import redis

from dref_django import Counter, backends, lock
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.servers import RedisServer


@pytest.fixture
def server(settings):
    with RedisServer(appendonly=False) as server:
        settings.DREF_BACKEND = {"BACKEND": "redis", "TIMEOUT": PATIENCE, "OPTIONS": {"URL": server.url}}
        yield server
        backends.reset()


def save(server):
    with redis.Redis.from_url(server.url) as client:
        client.save()


@pytest.mark.parametrize("way", ["listener", "thread", "event loop"])
async def test_holder_finds_out(server, way):
    counter = Counter("visits")
    use = {
        "listener": lambda: asyncio.to_thread(counter.peek),
        "thread": lambda: asyncio.to_thread(counter.get),
        "event loop": counter.aget,
    }[way]
    await use()
    saved = await lock("saved", ttl=FOR_EVER).aacquire()
    save(server)
    forgotten = await lock("forgotten", ttl=FOR_EVER).aacquire()
    server.kill()
    server.start()
    await use()
    assert await forgotten.lost.await_(PATIENCE)
    saved.check()
