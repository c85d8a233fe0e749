"""Watches refs once by websocket and once by polling."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from dref_django.live.policy import Policy
from tests.live.client import TIMEOUT, Client
from tests.live.polling.client import PollingClient


class Open(Policy):
    def allows(self, user, ref_name, action):
        return True

    allows_log = allows


@pytest.fixture(params=[Client, PollingClient], ids=["websocket", "polling"])
def watching(request, settings):
    settings.DREF_POLICY = Open

    @asynccontextmanager
    async def watch(*names, **more):
        async with request.param() as client, asyncio.timeout(TIMEOUT):
            await client.expect("hello")
            await client.say("watch", names=list(names), **more)
            yield client

    return watch


async def next_of(client, **fields):
    while not fields.items() <= (message := await client.hear()).items():
        pass
    return message
