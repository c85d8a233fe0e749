"""One reader of the hub a name, one text a change, and nothing left behind."""

import asyncio
import threading
import weakref
from contextlib import AsyncExitStack
from typing import Any

import pytest

from dref_django import Counter, DRef, backends
from dref_django.core.codecs import JsonCodec
from dref_django.live.delivery.fanout import Fanout, fanout_of
from dref_django.streams.hub import Hub
from dref_django.testing import isolate
from tests.live.client import Client, Closed
from tests.live.delivery.carriers import GatedCarrier
from tests.live.delivery.waiting import eventually
from tests.support.patience import PATIENCE


class CountingCodec(JsonCodec):
    """Counts how often a value is decoded."""

    name = "counting"
    decoded = 0

    def decode(self, data: bytes) -> object:
        type(self).decoded += 1
        return super().decode(data)


async def test_change_is_decoded_once_however_many_watch() -> None:
    ref = DRef[str]("test.counted", codec="tests.live.delivery.test_fanout.CountingCodec")
    await ref.aset("first")
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(Client()) for _ in range(20)]
        for client in clients:
            await client.expect("hello")
            await client.watch("test.counted")
            await client.until("test.counted", "first")
        before = CountingCodec.decoded
        await ref.aset("second")
        for client in clients:
            await client.until("test.counted", "second")
        assert CountingCodec.decoded == before + 1


def test_nothing_is_left_of_an_event_loop_that_has_ended() -> None:
    async def serve() -> weakref.ref[Fanout]:
        return weakref.ref(fanout_of(backends.get_backend(), asyncio.get_running_loop()))

    assert asyncio.run(serve())() is None


async def test_hub_has_one_reader_however_many_watch(hub: Hub) -> None:
    async with AsyncExitStack() as stack:
        for _ in range(10):
            client = await stack.enter_async_context(Client())
            await client.expect("hello")
            await client.watch("test.shared")
            await client.expect("snapshot")
        assert len(hub.entries["test.shared"].readers) == 1


async def test_last_client_to_go_ends_the_watch(hub: Hub) -> None:
    await Counter("test.open.a").aset(1)
    async with Client() as first:
        await first.expect("hello")
        await first.say("watch", names=["test.a"], prefixes=["test.open."])
        await first.expect("watching")
        await first.until("test.open.a", 1)
        async with Client() as second:
            await second.expect("hello")
            await second.watch("test.a")
            await second.expect("snapshot")
        assert "test.a" in hub.entries
    await eventually(lambda: not hub.entries, "the hub to watch nothing any more")


async def test_unwatching_ends_the_watch_while_the_client_stays(hub: Hub) -> None:
    async with Client() as client:
        await client.expect("hello")
        await client.watch("test.a", "test.b")
        await client.expect("snapshot")
        await client.expect("snapshot")
        await client.say("unwatch", names=["test.a"])
        await eventually(lambda: set(hub.entries) == {"test.b"}, "the hub to watch only the other")


async def test_prefixes_that_include_each_other_are_watched_each_for_itself(hub: Hub, settings: Any) -> None:
    settings.DREF_POLICY = "tests.live.policies.Open"
    counter = Counter("test.a.b.c")
    await counter.aset(1)
    async with Client() as first, Client() as second:
        for client, prefixes in ((first, ["test.a.b.", "test.a.b", "test.b"]), (second, ["test.a.", "test.a.b."])):
            await client.expect("hello")
            await client.say("watch", prefixes=prefixes)
            await client.expect("watching")
            await client.until("test.a.b.c", 1)
        await counter.aset(2)
        await first.until("test.a.b.c", 2)
        await second.until("test.a.b.c", 2)
        await second.say("unwatch", prefixes=["test.a."])
        await second.expect("unwatched")
        await eventually(lambda: "test.a." not in hub.prefixes, "the hub to watch only the others")
        await counter.aset(3)
        await first.until("test.a.b.c", 3)
        await second.until("test.a.b.c", 3)
    await eventually(lambda: not hub.prefixes and not hub.entries, "the hub to watch nothing any more")


async def test_watch_that_ends_before_it_began_leaves_nothing(hub: Hub) -> None:
    for _ in range(20):
        async with Client() as client:
            await client.expect("hello")
            await client.watch("test.hasty")
    await eventually(lambda: not hub.entries, "the hub to watch nothing any more")


async def test_handler_that_is_cancelled_leaves_nothing(hub: Hub) -> None:
    client = Client()
    await client.__aenter__()
    await client.expect("hello")
    await client.watch("test.a")
    await client.expect("snapshot")
    task = client._communicator.future
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    await eventually(lambda: not hub.entries, "the hub to watch nothing any more")


async def test_clients_on_several_loops_hear_the_same(hub: Hub) -> None:
    ref = Counter("test.loops")
    heard: list[list[int]] = []

    async def listen() -> None:
        async with GatedCarrier() as carrier:
            await carrier.say("watch", names=["test.loops"])
            await carrier.until("test.loops", 3)
            heard.append(carrier.values("test.loops"))

    threads = [threading.Thread(target=asyncio.run, args=[listen()]) for _ in range(3)]
    for thread in threads:
        thread.start()
    while len(heard) < 3:
        if await ref.aget() < 3:
            await ref.aincrement()
        await asyncio.sleep(0)
    for thread in threads:
        thread.join(PATIENCE)
    assert all(values == sorted(values) and values[-1] == 3 for values in heard)
    await eventually(lambda: not hub.entries, "the hub to watch nothing any more")


async def test_loop_that_closed_under_its_sockets_is_forgotten(hub: Hub) -> None:
    ref = Counter("test.loops")
    loop = asyncio.new_event_loop()

    async def abandon() -> None:
        carrier = GatedCarrier()
        await carrier.say("watch", names=["test.loops"])
        kept.append(carrier)

    kept: list[GatedCarrier] = []
    await asyncio.to_thread(loop.run_until_complete, abandon())
    loop.close()
    async with Client() as client:
        await client.expect("hello")
        await client.watch("test.loops")
        await ref.aincrement()
        await client.until("test.loops", 1)
    await ref.aincrement()
    await eventually(lambda: not hub.entries, "the hub to watch nothing any more")


async def test_discarded_back_end_sends_its_clients_to_connect_again() -> None:
    async with Client() as watching, Client() as idle:
        await watching.expect("hello")
        await idle.expect("hello")
        await watching.watch("test.a")
        await watching.expect("snapshot")
        backends.reset()
        await watching.expect("error", code="restarting")
        with pytest.raises(Closed) as closed:
            await watching.hear()
        assert closed.value.code == 1012
        await idle.say("watch", names=["test.a"])
        await idle.expect("watching")
        await idle.expect("error", code="restarting")


async def test_next_back_end_is_watched_anew() -> None:
    for number in (1, 2):
        with isolate():
            await Counter("test.a").aset(number)
            async with Client() as client:
                await client.expect("hello")
                await client.watch("test.a")
                assert await client.value("test.a") == number


async def test_back_end_that_comes_back_into_use_is_watched_anew() -> None:
    counter = Counter("test.a")
    async with Client() as before:
        await before.expect("hello")
        await before.watch("test.a")
        await before.expect("snapshot")
        with isolate():
            await before.expect("error", code="restarting")
    async with Client() as after:
        await after.expect("hello")
        await after.watch("test.a")
        await after.expect("snapshot")
        await counter.aincrement()
        await after.expect("snapshot", text="1")
