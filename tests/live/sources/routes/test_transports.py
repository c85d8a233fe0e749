"""Websockets, event streams and polls follow a key, and ask the policy about the row that it leads to."""

import asyncio
import json
import re
from contextlib import asynccontextmanager
from urllib.parse import urlencode

import pytest
from django.test import RequestFactory

from dref_django import track
from dref_django.exceptions import InvalidName
from dref_django.live.delivery import column_reader
from dref_django.live.delivery.column_stream import ColumnStream
from dref_django.live.page_counts import tallies
from dref_django.live.sources import changed
from tests.live.access.rendered_site import rotate_key
from tests.live.client import TIMEOUT, Client, Person
from tests.live.event_streams import listening
from tests.live.polling.client import Poller, PollingClient
from tests.live.sources.columns.pages import Element, run
from tests.live.sources.routes import site
from tests.live.sources.routes.models import Bidder, Card, Lot

NAME = "{% dref lot.leader.name %}"
WINS = "{% dref lot.leader.wins %}"


class Stream(Client):
    """Gives an event stream the interface of the websocket's client."""

    def __init__(self, events):
        self.texts, self.positions, self._events = {}, {}, events

    async def hear(self):
        self._apply(message := await self._events.hear())
        return message

    async def say(self, type_, **message):
        pass


def element_of(source):
    return Element(site.rendered(source, RequestFactory().get("/"), lot=Lot.objects.get()))


@pytest.fixture(params=["websocket", "event stream", "polling"])
def watching(request, settings):
    settings.DREF_POLICY = site.ByName

    @asynccontextmanager
    async def watch(source):
        element = await run(element_of, source)
        key = element.key
        rights = {key: element.attributes["data-right"]} if "data-right" in element.attributes else {}
        async with asyncio.timeout(TIMEOUT):
            if request.param == "event stream":
                async with listening(urlencode({"name": key, "rights": json.dumps(rights)})) as events:
                    yield Stream(events), key
                return
            async with Client() if request.param == "websocket" else PollingClient() as client:
                await client.expect("hello")
                await client.say("watch", names=[key], rights=rights)
                yield client, key

    return watch


async def next_news(client, key):
    """Returns the next value of a watched name, or the code of an error about it."""
    while True:
        message = await client.hear()
        if message["type"] == "error":
            return message["code"]
        if message.get("name") == key:
            return "deleted" if message.get("deleted") else json.loads(client.texts[key])


async def test_column_follows_the_key(watching, auction):
    track(Lot)
    async with watching(NAME) as (client, key):
        assert await next_news(client, key) == "ann"
        await run(Lot.objects.update, leader=auction.bob)
        assert await next_news(client, key) == "bob"
        await run(Bidder.objects.filter(name="ann").update, name="former")
        await run(Bidder.objects.filter(name="bob").update, name="robert")
        assert await next_news(client, key) == "robert"
        await run(Lot.objects.update, leader=None)
        assert await next_news(client, key) is None
        await run(auction.lot.delete)
        assert await next_news(client, key) == "deleted"


async def test_ref_field_follows_the_key(watching, auction):
    track(Lot)
    await run(auction.bob.wins.set, 7)
    async with watching(WINS) as (client, key):
        assert await next_news(client, key) == 0
        await run(auction.ann.wins.set, 1)
        assert await next_news(client, key) == 1
        await run(Lot.objects.update, leader=auction.bob)
        assert await next_news(client, key) == 7
        await run(auction.ann.wins.set, 2)
        await run(auction.bob.wins.set, 8)
        assert await next_news(client, key) == 8
        await run(Lot.objects.update, leader=None)
        assert await next_news(client, key) is None
        await run(Lot.objects.update, leader=auction.ann)
        assert await next_news(client, key) == 2


async def test_key_of_an_untracked_model_is_read_again(watching, auction, monkeypatch):
    monkeypatch.setattr(column_reader, "POLL", 0.05)
    async with watching(NAME) as (client, key):
        assert await next_news(client, key) == "ann"
        await run(Lot.objects.update, leader=auction.bob)
        assert await next_news(client, key) == "bob"


@pytest.mark.parametrize("policy", [site.ByName, site.AsyncByName, site.ByToken])
@pytest.mark.parametrize("source", [NAME, WINS], ids=["column", "ref field"])
async def test_visitor_gets_no_value_of_a_row_that_the_policy_denies(watching, auction, settings, policy, source):
    settings.DREF_POLICY = policy
    track(Lot)
    cy = await run(Bidder.objects.create, name="cy", wins=3)
    await run(auction.bob.wins.set, 7)
    site.denied |= {"desk/auction.bidder.2.name", auction.bob.wins.name}
    async with watching(source) as (client, key):
        assert await next_news(client, key) in ("ann", 0)
        await run(Lot.objects.update, leader=auction.bob)
        assert await next_news(client, key) == "forbidden"
        await run(Lot.objects.update, leader=cy)
        while (news := await next_news(client, key)) == "forbidden":
            pass
        assert news in ("cy", 3)


@pytest.mark.parametrize(
    "denied",
    ["desk/auction.lot.1.leader", "auction.lot.1.leader", "auction.bidder.1.card", "auction.card.1.colour"],
)
async def test_policy_is_asked_about_each_step_also_without_the_database(watching, auction, settings, denied):
    settings.DREF_POLICY = site.ByToken
    await run(Card.objects.create, holder=auction.ann, colour="red")
    site.denied.add(denied)
    async with watching("{% dref lot.leader.card.colour|upper %}") as (client, key):
        assert await next_news(client, key) == "forbidden"


async def test_pages_share_a_value_but_not_the_answer(auction, settings):
    class OnlyFirstSeesBob(site.ByName):
        def allows(self, user, ref_name, action):
            return user.pk == 1 or ".bidder.2." not in ref_name

    settings.DREF_POLICY = OnlyFirstSeesBob
    track(Lot)
    key = (await run(element_of, NAME)).key
    async with Client(Person(pk=1)) as first, Client(Person(pk=2)) as second:
        for client in (first, second):
            await client.say("watch", names=[key])
            assert await next_news(client, key) == "ann"
        await run(Lot.objects.update, leader=auction.bob)
        assert [await next_news(each, key) for each in (first, second)] == ["bob", "forbidden"]
        await second.say("resync", names=[key])
        await run(Lot.objects.update, leader=None)
        assert await next_news(second, key) is None


async def test_revoked_row_sends_no_more_changes(auction, settings):
    settings.DREF_POLICY = site.ByName
    key = (await run(element_of, NAME)).key
    async with Client() as client:
        await client.say("watch", names=[key])
        assert await next_news(client, key) == "ann"
        site.denied.add("desk/auction.bidder.1.name")
        (page,) = tallies["default"].pages
        await page.change_user()
        await run(Bidder.objects.update, name="secret")
        assert await next_news(client, key) == "forbidden"


def test_name_without_a_token_gets_no_right_to_the_row(settings):
    class OnlyKeys(site.AsRendered):
        def allows(self, user, ref_name, action):
            return ref_name.endswith(".leader") or super().allows(user, ref_name, action)

    settings.DREF_POLICY = OnlyKeys
    poller = Poller(element_of(NAME).key)
    poller.poll()
    assert (poller.values, list(poller.errors.values())) == ({}, ["forbidden"])


def test_only_a_route_from_a_template_can_be_watched(settings):
    settings.DREF_POLICY = site.ByName
    key = element_of(NAME).key
    block = element_of("{% dref_block lot.leader.name %}{% enddref_block %}").html
    of_key = re.search(r"dref\.column:[\w/.]+leader__\w+", block)[0]
    others = [
        key.rpartition("__")[0],
        key.replace("__name__", "__limit__"),
        key.replace("__name__", "__email__"),
        key.replace(".lot.", ".rarelot."),
        key.replace(".lot.", ".Lot."),
        changed.PREFIX + key,
        of_key,
        of_key.rpartition("__")[0],
    ]
    poller = Poller(key, *others)
    poller.poll()
    assert (poller.values, poller.errors) == ({key: "ann"}, dict.fromkeys(others, "forbidden"))
    with pytest.raises(InvalidName):
        ColumnStream(key)


def test_route_outlasts_a_rotation_of_the_secret_key(settings):
    settings.DREF_POLICY = site.ByName
    poller = Poller(element_of(NAME).key)
    rotate_key(settings)
    poller.poll()
    assert list(poller.values.values()) == ["ann"]
