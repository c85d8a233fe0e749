"""Channels closes old database connections before each message, in a thread. Pongs share that work."""

import asyncio
from types import SimpleNamespace

import pytest
from channels import consumer

from dref_django.live import consumers
from tests.live.client import Client, Person
from tests.support.patience import PATIENCE

pytestmark = pytest.mark.asyncio
PONGS = ['{"type":"pong","ping":0}', '{"type": "pong", "ping": 0, "id": 1}']


@pytest.fixture
def server(monkeypatch):
    """Counts the clean-ups, on a clock that stands still."""
    server = SimpleNamespace(now=100.0, cleanups=0)
    clean_up = consumer.aclose_old_connections

    async def counted():
        server.cleanups += 1
        await clean_up()

    monkeypatch.setattr(consumer, "aclose_old_connections", counted)
    monkeypatch.setattr(consumers, "clock", lambda: server.now)
    monkeypatch.setattr(consumers.DRefConsumer, "_next_cleanup", 0.0)
    return server


@pytest.mark.parametrize(("seconds", "for_pongs"), [(0, 0), (2, 1)])
async def test_pongs_of_all_pages_share_one_cleanup_but_each_request_has_its_own(server, seconds, for_pongs):
    async with Client(Person()) as first, Client(Person()) as second:
        server.now += seconds
        server.cleanups = 0
        for client in (first, second):
            await client.expect("hello")
            for pong in PONGS:
                await client.say_text(pong)
            await client.watch("test.pong")
        assert server.cleanups == 2 + for_pongs


async def test_subclass_still_receives_every_pong(server):
    received = asyncio.Queue()

    class Recording(consumers.DRefConsumer):
        async def receive(self, text_data=None, bytes_data=None):
            received.put_nowait(text_data)

    async with Client(application=Recording.as_asgi()) as client:
        for pong in PONGS:
            await client.say_text(pong)
            assert await asyncio.wait_for(received.get(), PATIENCE) == pong
