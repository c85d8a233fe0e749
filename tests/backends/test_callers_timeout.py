"""A cancelled call ends while the server stays silent, and does not wait for `TIMEOUT`."""

import asyncio
from urllib.parse import urlsplit

import pytest
from django.db import connections

from dref_django import Counter, DRef, lock
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.proxy import TcpProxy


@pytest.fixture(params=["redis", "postgres"])
def proxy(request, monkeypatch):
    url = request.getfixturevalue(f"{request.param}_server").url
    with TcpProxy("127.0.0.1", urlsplit(url).port) as proxy:
        options = {"URL": proxy.through(url)}
        if request.param == "postgres":
            options = {}
            database = connections.settings[request.getfixturevalue("postgres_tables")]
            monkeypatch.setitem(database, "PORT", str(proxy.port))
        with installed(make(request.param, request, options=options, timeout=FOR_EVER)):
            yield proxy
            proxy.heal()
            proxy.cut()


async def ends_when_cancelled(task):
    task.cancel()
    await asyncio.wait([task], timeout=PATIENCE)
    return task.cancelled()


async def test_call(proxy):
    counter = Counter("visits")
    await counter.aincrement()
    proxy.blackhole()
    reading = asyncio.create_task(counter.aget())
    await asyncio.sleep(0)  # it sends on the open connection
    assert await ends_when_cancelled(reading)
    proxy.heal()
    assert await counter.aget() == 1


@pytest.mark.parametrize("block", [lambda: lock("a", ttl=FOR_EVER), lambda: DRef("a", default=0).aedit()])
async def test_block(proxy, block):
    entered = asyncio.Event()

    async def work():
        async with block():
            entered.set()
            await asyncio.Event().wait()

    working = asyncio.create_task(work())
    await entered.wait()
    proxy.blackhole()
    assert await ends_when_cancelled(working)
