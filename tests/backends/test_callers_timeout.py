"""A cancelled call ends while the server stays silent, without waiting for `TIMEOUT`. Later calls recover."""

import asyncio
from urllib.parse import urlsplit

import pytest
from django.db import connections

from dref_django import Counter, DRef, lock, transaction
from dref_django.backends import get_backend
from dref_django.backends.postgres import pool
from dref_django.backends.redis import keep_alive, pools
from tests.support.cancelling import ContendedIncrement, is_cancelled_at
from tests.support.kinds import installed, make
from tests.support.listening import until
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.proxy import TcpProxy


@pytest.fixture
def postgres_options():
    return {}


@pytest.fixture(params=["redis", "postgres"])
def proxy(request, monkeypatch, postgres_options):
    url = request.getfixturevalue(f"{request.param}_server").url
    with TcpProxy("127.0.0.1", urlsplit(url).port) as proxy:
        options = {"URL": proxy.through(url)}
        if request.param == "postgres":
            options = postgres_options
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


@pytest.mark.parametrize("method", ["update", "transact"])
async def test_contended_change(proxy, method):
    change = ContendedIncrement(Counter("seats"), proxy.blackhole)
    changing = asyncio.create_task(getattr(change, method)())
    await until(lambda: change.got_lease)
    assert await ends_when_cancelled(changing)


async def test_commit_makes_or_logs_the_changes_that_were_to_follow(proxy, caplog):
    committing = asyncio.Event()
    shipped = Counter("shipped")

    async def sell():
        async with transaction():
            await Counter("sold").aincrement()
            shipped.on_commit().increment()
            proxy.blackhole(requests=False)
            committing.set()

    def lost():
        return [record.getMessage() for record in caplog.records if getattr(record, "dref_event", "") == "change_lost"]

    selling = asyncio.create_task(sell())
    await committing.wait()
    assert await ends_when_cancelled(selling)
    assert not lost()  # its thread is still waiting for the server
    proxy.heal()
    proxy.cut()
    async with asyncio.timeout(PATIENCE):
        while not (await shipped.aget() or lost()):
            pass
    # It is logged if the reply to the commit itself was swallowed.
    assert await shipped.aget() + sum("shipped" in message for message in lost()) == 1


async def lose_the_connection(proxy):
    """Opens a connection, and cancels a call on it."""
    await Counter("visits").aget()
    proxy.isolate(b"")
    assert await is_cancelled_at(Counter("visits").aget(), lambda _: True)


@pytest.fixture
def has_to_connect(monkeypatch):
    """A condition for `is_cancelled_at`, which stands for a timeout that is too short for connecting."""
    tasks = set()

    def noting(connect):
        def wrapper(*args):
            tasks.add(asyncio.current_task())
            return connect(*args)

        return wrapper

    monkeypatch.setattr(pool, "aopen_connection", noting(pool.aopen_connection))
    monkeypatch.setattr(pools, "opened", noting(pools.opened))
    return lambda _: asyncio.current_task() in tasks


@pytest.mark.parametrize("was_connected", [True, False])
async def test_calls_that_have_no_time_to_connect_recover(proxy, monkeypatch, has_to_connect, was_connected):
    monkeypatch.setattr(keep_alive, "INTERVAL", 0.05)
    if was_connected:
        await lose_the_connection(proxy)
    async with asyncio.timeout(PATIENCE):
        while await is_cancelled_at(Counter("visits").aget(), has_to_connect):  # noqa: ASYNC110
            await asyncio.sleep(0.05)


@pytest.mark.parametrize("proxy", ["postgres"], indirect=True)
@pytest.mark.parametrize("postgres_options", [{"POOL_SIZE": 1}])
async def test_nobody_waits_for_a_replacement_connection_that_hangs(proxy, postgres_server):
    port = urlsplit(postgres_server.url).port
    await Counter("visits").aget()
    with TcpProxy("127.0.0.1", port) as silent:
        silent.swallow(b"user")  # a login, but not the request that cancels the statement
        proxy.lead_to(silent.port)
        await lose_the_connection(proxy)
        await until(lambda: silent.robbed)
        proxy.lead_to(port)
        async with asyncio.timeout(PATIENCE):
            assert await Counter("visits").aincrement() == 1


@pytest.mark.parametrize("proxy", ["postgres"], indirect=True)
async def test_closed_backend_gets_no_replacement_connection(proxy):
    backend = get_backend()
    await lose_the_connection(proxy)
    backend.close()
    await until(backend.pool._refilling.done)
    assert backend.pool.is_empty()
