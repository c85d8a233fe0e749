"""The same requests get the same values and errors by websocket and by polling."""

# ruff: noqa: F811 -- the fixtures are imported

import asyncio
import json
from decimal import Decimal

import pytest

from dref_django import Counter, DRef, Flag, Log, Presence, Series, transaction
from dref_django.core.hooks import current_request
from dref_django.live.policy import AsyncPolicy
from dref_django.live.sources import changed
from tests.live.client import OnlyTest
from tests.live.polling.transports import next_of, watching  # noqa: F401
from tests.live.sources.columns.models import Ticket
from tests.live.sources.columns.pages import render, run


class AsyncOnlyTest(AsyncPolicy):
    async def allows(self, user, ref_name, action):
        await asyncio.sleep(0)
        return ref_name == "test.open" or await super().allows(user, ref_name, action)


async def value_where(client, key, holds):
    while key not in client.texts or not holds(json.loads(client.texts[key])):
        await client.hear()
    return json.loads(client.texts[key])


async def test_ref_is_set_and_deleted(watching, every_backend):
    ref = DRef("test.mood", default="calm")
    async with watching("test.mood", "test.other") as client:
        await client.until("test.mood", "calm")
        await ref.aset("<glad> é")
        await client.until("test.mood", "<glad> é")
        assert client.positions["test.mood"][1] == await ref.aversion()
        await ref.adelete()
        await next_of(client, name="test.mood", deleted=True)
        assert client.texts["test.mood"] == '"calm"'


async def test_part_has_nothing_else_of_the_value(watching):
    await DRef("test.job").aset({"done": 1, "secret": "x"})
    async with watching("dref.part:done:test.job") as client:
        await client.until("dref.part:done:test.job", {"done": 1})


async def test_filters_apply_to_each_value(watching):
    price = DRef("test.price", default=Decimal(1))
    element = render("{% dref price|floatformat:2 %}", price=price)
    async with watching(tickets={element.key: element.attributes["data-ticket"]}) as client:
        await client.until(element.key, "1.00")
        await price.aset(Decimal("2.499"))
        await client.until(element.key, "2.50")


async def test_column_follows_its_row_to_the_end(watching, any_backend, database):
    ticket = await run(Ticket.objects.create)
    stock = render("{% dref t.stock %}", t=ticket).key
    label = render("{% dref t.get_status_display|upper %}", t=ticket).key
    async with watching(stock, label) as client:
        await client.until(stock, 50)
        await run(Ticket.objects.update, stock=49, status="yes")
        await client.until(stock, 49)
        await client.until(label, "YES")
        await run(ticket.delete)
        await next_of(client, name=stock, deleted=True)


async def test_block_on_a_column_gets_a_digest(watching, database):
    ticket = await run(Ticket.objects.create)
    ticket.status = "yes"
    block = render("{% dref_block t.status %}{% enddref_block %}", t=ticket)
    async with watching(block.key) as client:
        await value_where(client, block.key, lambda heard: heard["digest"] != block.attributes["digest"])
        await run(ticket.save)
        heard = await value_where(client, block.key, lambda heard: heard["digest"] == block.attributes["digest"])
        assert heard["cause"] == heard["version"]


async def test_flag_follows_its_value_and_its_rollout(watching, any_backend):
    flag = Flag("test.sale")
    async with watching("dref.flag:test.sale") as client:
        await client.until("dref.flag:test.sale", False)
        await flag.aroll_out(percent=100)
        await client.until("dref.flag:test.sale", True)
        await flag.aset(False)
        await client.until("dref.flag:test.sale", False)


async def test_chart_follows_its_series(watching, any_backend):
    series = Series("test.sales")
    key = "dref.series:test.sales?window=1h"
    async with watching(key) as client:
        await value_where(client, key, lambda points: not points["total"])
        series.add(7)
        await series.aflush()
        await value_where(client, key, lambda points: points["total"] == 7)


async def test_invalid_chart_says_so(watching):
    async with watching("dref.series:test.sales?window=no") as client:
        await client.until("dref.series:test.sales?window=no", {"problem": "invalid-chart"})


async def test_room_shows_its_members(watching, any_backend):
    async with watching("dref.presence:lobby") as client:
        await client.until("dref.presence:lobby", {"count": 0, "members": {}})
        await Presence("lobby").ajoin("ann")
        await client.until("dref.presence:lobby", {"count": 1, "members": {"ann": {}}})


async def test_tracked_list_refreshes_by_the_clock_without_a_backend(watching, database, settings, monkeypatch):
    del settings.DREF_BACKEND
    monkeypatch.setattr(changed, "LIST_INTERVAL", 0.01)
    key = "dref.changed:desk.ticket.changes"
    async with watching(key) as client:
        first = await value_where(client, key, bool)
        await value_where(client, key, lambda heard: heard["cause"] > first["version"])


WRITES = {
    "increment": ("test.n", lambda: Counter("test.n").increment()),
    "set": ("test.n", lambda: DRef("test.n").set(1)),
    "transaction": ("test.n", transaction(lambda: Counter("test.n").increment())),
    "append": ("dref.log:test.n\x1fopen", lambda: Log("test.n").append(1)),
}


@pytest.mark.parametrize("how", WRITES)
async def test_write_of_a_refresh_is_an_echo_and_hides_no_other_write(watching, how):
    name, write = WRITES[how]
    key = f"dref.changed:{name}"

    def refresh():
        current_request.begin(environ={"REQUEST_METHOD": "GET", "HTTP_DREF_REFRESH": "1"})
        write()
        write()

    await run(write)
    async with watching(key) as client:
        first = await value_where(client, key, bool)
        await run(refresh)
        echo = await value_where(client, key, lambda heard: heard["version"] > heard["cause"] == first["version"])
        await run(write)
        await run(refresh)
        await value_where(client, key, lambda heard: heard["version"] > heard["cause"] > echo["version"])


@pytest.mark.parametrize("policy", [OnlyTest, AsyncOnlyTest])
async def test_policy_denies_some_names_and_the_log_says_so(watching, settings, caplog, policy):
    settings.DREF_POLICY = policy
    await DRef("test.secret").aset("x")
    async with watching("test.open", "test.secret") as client:
        await next_of(client, code="forbidden", names=["test.secret"])
        await client.until("test.open", None)
        assert "test.secret" not in client.texts
    assert f"{policy.__name__} denies a visitor" in caplog.text


@pytest.mark.parametrize(
    "name", ["dref.rollout\x1ftest.sale", "dref.column:desk.ticket.1.title", "dref.column:@acme/desk.ticket.1.stock"]
)
async def test_no_policy_gives_internal_records_or_closed_columns(watching, name):
    async with watching(name) as client:
        await next_of(client, code="forbidden", names=[name])


async def test_other_backend_needs_a_valid_ticket(watching):
    async with watching(tickets={"test.n\x1efast": "wrong"}) as client:
        await next_of(client, code="invalid-ticket", names=["test.n\x1efast"])


async def test_too_many_names_are_refused(watching, limits):
    limits(MAX_SUBSCRIPTIONS=1)
    async with watching("test.a", "test.b") as client:
        assert "test.b" in (await next_of(client, code="too-many"))["names"]


async def test_value_of_the_wrong_type_is_an_error_until_the_next_change(watching):
    await DRef("test.typed").aset("a word")
    typed = DRef("test.typed", type=int)
    async with watching("test.typed") as client:
        await next_of(client, code="invalid-value", names=["test.typed"])
        await typed.aset(3)
        await client.until("test.typed", 3)
