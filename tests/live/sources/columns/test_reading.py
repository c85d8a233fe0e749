"""The server reads the rows that pages watch: no change is missed, and no page goes back to an older value."""

import asyncio
import json
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from types import SimpleNamespace

import pytest
from django.db import connections, transaction
from django.db.models import F

from dref_django import backends, track
from dref_django.core.hooks import current_request
from dref_django.live.delivery import column_reader
from dref_django.live.delivery.column_queries import Queries
from dref_django.live.delivery.fanout import fanout_of
from dref_django.live.sources.columns import Table
from dref_django.refs import refresh_writes
from dref_django.streams.change import RawChange
from dref_django.testing import isolate
from tests.live.client import Client
from tests.live.sources.columns.models import Export, Incident, Page, Seat, Ticket
from tests.live.sources.columns.pages import ALIAS, render, run, watching
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.usefixtures("database")]
on_both = pytest.mark.parametrize("database", ["default", "postgresql"], indirect=True)


@pytest.fixture(autouse=True)
def _only_the_counter(monkeypatch):
    monkeypatch.setattr(column_reader, "POLL", FOR_EVER)


async def stock_of_a_ticket():
    ticket = await run(Ticket.objects.create)
    return ticket, render("{% dref t.stock %}", t=ticket)


def set_stock_unseen(stock):
    """As another program does."""
    with connections[ALIAS].cursor() as cursor:
        cursor.execute(f"update desk_ticket set stock = {stock:d}")  # noqa: S608


@on_both
async def test_page_follows_every_kind_of_write():
    ticket, stock = await stock_of_a_ticket()

    def rolled_back():
        with transaction.atomic(ALIAS):
            Ticket.objects.update(stock=0)
            transaction.set_rollback(True, ALIAS)

    async with watching(stock) as client:
        assert await client.value(stock.key) == 50
        ticket.stock = 49
        await run(ticket.save)
        assert await client.value(stock.key) == 49
        await run(rolled_back)
        await run(Ticket.objects.update, title="not shown")
        await run(Ticket.objects.update, stock=F("stock") - 1)
        assert await client.value(stock.key) == 48
        ticket.stock = 3
        await run(Ticket.objects.bulk_update, [ticket], ["stock"])
        assert await client.value(stock.key) == 3
        await run(ticket.delete)
        await client.expect("snapshot", text="null", deleted=True)


async def test_on_every_backend(any_backend):
    _, stock = await stock_of_a_ticket()
    async with watching(stock) as client:
        await client.until(stock.key, 50)
        await run(Ticket.objects.update, stock=49)
        await client.until(stock.key, 49)


async def test_counter_in_another_backend(settings):
    settings.DREF_BACKENDS = {"fast": {"BACKEND": "memory", "KEY_PREFIX": "fast"}}
    with isolate():
        track(Ticket, live=["stock"], using="fast")
        _, stock = await stock_of_a_ticket()
        async with watching(stock) as client:
            await client.until(stock.key, 50)
            await run(Ticket.objects.update, stock=49)
            await client.until(stock.key, 49)


@on_both
async def test_values_arrive_as_those_of_refs_do():
    await run(Ticket.objects.create)
    ticket = await run(Ticket.objects.get)
    sent = {
        "total": "12.500",
        "is_open": False,
        "due": "2026-07-01T22:30:00+00:00",
        "spent": "PT90S",
        "extra": {"a": [1]},
        "note": "<b>",
        "double": 14,
    }
    elements = {name: render(f"{{% dref t.{name} %}}", t=ticket) for name in sent}
    async with watching(*elements.values()) as client:
        moments = {"due": datetime(2026, 7, 1, 22, 30, tzinfo=UTC), "spent": timedelta(seconds=90)}
        others = {"total": Decimal("12.5"), "is_open": False, "extra": {"a": [1]}, "note": "<b>", "stock": 7}
        await run(Ticket.objects.update, **moments, **others)
        for name, value in sent.items():
            await client.until(elements[name].key, value)


@on_both
async def test_every_kind_of_key():
    keys = [(Export, {}), (Seat, {"line": "a,b", "number": 2}), (Page, {"path": "/ä.%\n*" + "x" * 600})]
    for model, key in keys:
        track(model, live=["hits"])
        row = await run(model.objects.create, **key)
        plain, filtered = render("{% dref r.hits %}", r=row), render("{% dref r.hits|pluralize %}", r=row)
        async with watching(plain, filtered) as client:
            await run(model.objects.update, hits=1)
            await client.until(plain.key, 1)
            await client.until(filtered.key, "")


async def test_child_follows_its_own_and_its_parents_columns():
    track(Incident, live=["severity"])
    row = await run(Incident.objects.create)
    stock, severity = render("{% dref r.stock %}", r=row), render("{% dref r.severity %}", r=row)
    async with watching(stock, severity) as client:
        await run(Incident.objects.update, stock=1, severity=2)
        await client.until(stock.key, 1)
        await client.until(severity.key, 2)


async def test_change_between_render_and_subscription():
    _, stock = await stock_of_a_ticket()
    await run(Ticket.objects.update, stock=49)
    async with watching(stock) as client:
        assert await client.value(stock.key) == 49


async def test_page_that_joins_never_gets_the_older_value_of_the_others():
    _, stock = await stock_of_a_ticket()
    async with watching(stock) as first:
        await first.until(stock.key, 50)
        await run(set_stock_unseen, 7)
        async with watching(stock, resume=first.positions) as second:
            await second.say("resync", names=[stock.key])
            assert await second.value(stock.key) == 7
        assert await first.value(stock.key) == 7


async def test_page_that_joins_during_a_read_waits_for_the_next_one(monkeypatch):
    has_read = asyncio.Event()
    may_return = asyncio.Event()
    read = Queries.read

    async def held_read(*args):
        rows = await read(*args)
        has_read.set()
        await may_return.wait()
        may_return.clear()
        return rows

    monkeypatch.setattr(Queries, "read", held_read)
    _, stock = await stock_of_a_ticket()
    async with asyncio.timeout(PATIENCE), watching(stock) as first:
        await has_read.wait()
        await run(set_stock_unseen, 7)
        async with watching(stock) as second:  # its HTML may show 7, while the running read has found 50
            may_return.set()
            assert await first.value(stock.key) == 50
            may_return.set()
            assert await second.value(stock.key) == 7


async def test_writes_of_other_programs_arrive(monkeypatch):
    monkeypatch.setattr(column_reader, "POLL", 0.05)
    _, stock = await stock_of_a_ticket()
    async with watching(stock) as client:
        for value in (7, 6):
            await run(set_stock_unseen, value)
            await client.until(stock.key, value)


async def test_rows_are_read_where_they_are_written(settings):
    class Replica:
        def db_for_read(self, model, **hints):
            return "default"  # has no such table

    ticket = await run(Ticket.objects.create)
    ticket._state.db = "default"
    settings.DATABASE_ROUTERS = [Replica(), *settings.DATABASE_ROUTERS]
    stock = render("{% dref t.stock %}", t=ticket)
    async with watching(stock) as client:
        await client.until(stock.key, 50)


async def test_more_rows_than_one_query_has(monkeypatch):
    monkeypatch.setattr(column_reader, "CHUNK", 3)
    tickets = [await run(Ticket.objects.create, stock=number) for number in range(8)]
    elements = [render("{% dref t.stock %}", t=ticket) for ticket in tickets]
    async with watching(*elements) as client:
        for added in (0, 10):
            await run(Ticket.objects.update, stock=F("stock") + added)
            for number, element in enumerate(elements):
                await client.until(element.key, number + added)


async def test_round_is_one_message_for_a_page_that_takes_batches():
    tickets = [await run(Ticket.objects.create) for _ in range(5)]
    elements = [render("{% dref t.stock %}", t=ticket) for ticket in tickets]
    async with watching(*elements, batch=True) as new, watching(*elements) as old:
        await new.expect("batch")
        await run(Ticket.objects.update, stock=1)
        assert [each["text"] for each in (await new.expect("batch"))["messages"]] == ["1"] * 5
        for element in elements:
            await old.until(element.key, 1)


async def test_no_policy_gives_what_is_not_listed(caplog):
    track(Ticket, live=["price"])
    track(Page, live=["hits"])
    await run(Ticket.objects.create, pk=1)
    wrong = ["ticket.1.title", "ticket.1.price", "ticket.01.stock", "agent.1.name", "ticket.x.stock", "ticket.stock"]
    wrong += [f"ticket.{10**30}.stock", "page.%00;.hits"]
    names = [f"dref.column:desk/desk.{each}" for each in wrong]
    names += [f"dref.column:{place}/desk.ticket.1.stock" for place in ("nowhere", "desk@acme", "%64esk", "default")]
    names += [prefix + names[0] for prefix in ("dref.changed:", "dref.part:a:")]
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", names=names)
        while (message := await client.hear())["type"] != "watching":
            assert message["code"] == "forbidden"
        assert message["names"] == []
    assert "does not list it" in caplog.text


async def test_prefix_includes_no_column():
    ticket, stock = await stock_of_a_ticket()
    async with watching(stock) as owner, watching(prefixes=["dref."]) as other:
        await owner.until(stock.key, 50)
        await other.watch(render("{% dref t.status %}", t=ticket).key)
        assert (await other.hear())["text"] == '"new"'


BLOCK = "{% dref_block t.status %}{% enddref_block %}"


async def test_block_hears_only_of_its_own_value():
    ticket, stock = await stock_of_a_ticket()
    block = render(BLOCK, t=ticket)
    async with watching(block) as client, watching(stock) as witness:
        assert (await client.value(block.key))["digest"] == block.attributes["digest"]
        await run(Ticket.objects.update, stock=1)
        await witness.until(stock.key, 1)
        ticket.status = "yes"
        await run(ticket.save)
        heard = await client.value(block.key)
        assert heard["digest"] == render(BLOCK, t=ticket).attributes["digest"] != block.attributes["digest"]
        assert heard["cause"] == heard["version"]
        assert "yes" not in json.dumps(heard)


async def test_cause_that_turns_out_to_be_an_echo_is_corrected_during_the_pause(tickets_changed):
    """Otherwise two pages that refresh in step take each other's writes for causes, for ever."""
    told = []
    hints = column_reader._Hints(
        SimpleNamespace(hint=lambda *hint: told.append(hint)), Table(Ticket, "", "", tickets_changed)
    )
    name = tickets_changed.name
    hints.push(RawChange(name, 5, 0, 1, False, True, ""))
    hints._is_pausing = False
    hints.push(RawChange(name, 6, 5, 2, False, False, ""))
    hints.push(RawChange(refresh_writes.record_of(name), 7, 0, b"[6]", False, False, ""))
    hints._is_closed = True
    assert told == [(5, 5), (6, 6), (6, 5)]


async def test_change_by_a_refresh_is_an_echo_until_somebody_else_writes(tickets_changed):
    ticket = await run(Ticket.objects.create)
    block = render(BLOCK, t=ticket)

    def refresh():
        current_request.begin(environ={"REQUEST_METHOD": "GET", "HTTP_DREF_REFRESH": "1"})
        Ticket.objects.update(status="yes")

    async with watching(block) as client:
        first = await client.value(block.key)
        (rows,) = fanout_of(backends.get_backend(), asyncio.get_running_loop()).columns.tables.values()
        await asyncio.to_thread(wait_until, lambda: rows.counted == tickets_changed.version(), "the hint", PATIENCE)
        async with watching(block) as joiner:  # its read follows that hint
            await joiner.value(block.key)
        await run(refresh)
        while (heard := await client.value(block.key))["cause"] != first["version"]:
            pass
        assert heard["version"] > first["version"]
        await run(Ticket.objects.update, stock=1)
        assert (await client.value(block.key))["cause"] > heard["version"]
