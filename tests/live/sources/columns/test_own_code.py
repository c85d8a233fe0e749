"""A project's own consumers follow a column by its name. What cannot follow one says so."""

import asyncio
from contextlib import asynccontextmanager
from decimal import Decimal

import pytest
from channels.generic.websocket import AsyncWebsocketConsumer
from channels.layers import get_channel_layer
from channels.testing import WebsocketCommunicator

from dref_django import DRef, backends, watch
from dref_django.exceptions import InvalidName
from dref_django.live.delivery.fanout import fanout_of
from dref_django.live.mixin import DRefConsumerMixin, GroupBridge
from dref_django.live.policy import Policy
from tests.live.client import Client, Person
from tests.live.sources.columns.models import Ticket
from tests.live.sources.columns.pages import run
from tests.support.patience import PATIENCE

pytestmark = [pytest.mark.asyncio, pytest.mark.usefixtures("database")]

BARE = "desk/desk.ticket.1.total"
NAME = f"dref.column:{BARE}"


class Own(DRefConsumerMixin, AsyncWebsocketConsumer):
    async def dref_changed(self, change):
        self.changes.put_nowait(change)


@asynccontextmanager
async def connected():
    consumer = Own()
    consumer.changes = asyncio.Queue()
    socket = WebsocketCommunicator(consumer, "/")
    socket.scope["user"] = Person()
    await socket.connect(PATIENCE)
    try:
        async with asyncio.timeout(PATIENCE):
            yield consumer
    finally:
        await socket.disconnect(timeout=PATIENCE)


async def test_consumer_follows_a_column_until_it_disconnects():
    ticket = await run(Ticket.objects.create, total=5)
    fanout = fanout_of(backends.get_backend(), asyncio.get_running_loop())
    async with connected() as consumer:
        await consumer.dref_watch(NAME)
        first = await consumer.changes.get()
        assert (first.name, first.value) == (NAME, 5)
        await run(Ticket.objects.update, total=Decimal("1.1"))
        assert (await consumer.changes.get()).value == Decimal("1.1")
        await run(ticket.delete)
        assert (await consumer.changes.get()).deleted
        await consumer.dref_watch(NAME.replace("total", "stock"))
        await consumer.dref_unwatch(NAME.replace("total", "stock"))
    assert not fanout.columns.tables


async def test_consumer_takes_a_ref():
    ref = DRef("test.price", Decimal(3), group="shop")
    async with connected() as consumer:
        await consumer.dref_watch(ref)
        assert (await consumer.changes.get()).value == 3
        await consumer.dref_unwatch(ref)
        await consumer.dref_watch(ref)
        assert (await consumer.changes.get()).value == 3
        with pytest.raises(TypeError, match="a ref or a name"):
            await consumer.dref_watch(Ticket().stock)


async def test_consumer_asks_the_policy_as_a_page_does(settings):
    class FirstTicket(Policy):
        def allows(self, user, ref_name, action):
            return ref_name.startswith("desk/desk.ticket.1.")

    settings.DREF_POLICY = FirstTicket
    async with connected() as consumer:
        assert await consumer.dref_allows(NAME)
        assert not await consumer.dref_allows(NAME, "set")
        assert not await consumer.dref_allows(NAME.replace(".1.", ".2."))
        assert not await consumer.dref_allows(NAME.replace("total", "title"))


async def test_what_cannot_be_followed_raises():
    async with connected() as consumer:
        for name in (BARE, NAME.replace("total", "title"), NAME.replace("total", "*"), NAME.replace("/", "@acme/")):
            with pytest.raises(InvalidName, match=r"dref\.column:"):
                await consumer.dref_watch(name)
    with pytest.raises(InvalidName, match="dref_watch"):
        watch(NAME)
    with pytest.raises(InvalidName, match="prefix"):
        GroupBridge("dref.column:desk.*", group="desk")
    async with watch(BARE) as changes:
        with pytest.raises(InvalidName, match=NAME):
            _ = (await anext(changes)).value


async def test_script_that_leaves_out_the_prefix_gets_an_error_unless_there_is_such_a_ref():
    async with Client() as client:
        await client.expect("hello")
        await client.watch(BARE)
        assert NAME in (await client.expect("error", names=[BARE]))["message"]
        await DRef(BARE).aset(4)
        await client.until(BARE, 4)


async def test_bridge_sends_a_column(settings):
    settings.CHANNEL_LAYERS = {"default": {"BACKEND": "channels.layers.InMemoryChannelLayer"}}
    layer = get_channel_layer()
    await layer.group_add("desk", "listener")
    await run(Ticket.objects.create)
    bridge = asyncio.create_task(GroupBridge(NAME, group="desk").run())
    try:
        async with asyncio.timeout(PATIENCE):
            assert (await layer.receive("listener"))["value"] == "0.000"
            await run(Ticket.objects.update, total=2)
            assert (await layer.receive("listener"))["value"] == "2.000"
    finally:
        bridge.cancel()
        await asyncio.wait([bridge])
