"""The database is not overloaded, and a page is told when its columns are behind."""

import asyncio
import math
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

import psycopg
import pytest
from django.db import connections

from dref_django import backends, track
from dref_django.live.delivery import column_queries, column_reader, fanout
from dref_django.live.page_counts import tallies
from dref_django.live.sources.columns import Table
from dref_django.monitoring import probes
from tests.live.client import Client
from tests.live.sources.columns.models import Page, Ticket
from tests.live.sources.columns.pages import ALIAS, render, run, until_stale, watching
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

SHARE = column_queries.SHARE
pytestmark = pytest.mark.asyncio


@pytest.fixture(autouse=True)
def _quick_status(monkeypatch):
    monkeypatch.setattr(fanout, "STATUS_INTERVAL", 0.02)
    monkeypatch.setattr(fanout, "CATCHING_UP", math.inf)


def lag_in_health():
    return [each.reason for each in probes.run(backends.get_backend(), PATIENCE) if each.probe.name == "columns"]


def execute(sql):
    with connections[ALIAS].cursor() as cursor:
        cursor.execute(sql)


@asynccontextmanager
async def renamed():
    await run(execute, "ALTER TABLE desk_ticket RENAME TO desk_away")
    try:
        yield
    finally:
        await run(execute, "ALTER TABLE desk_away RENAME TO desk_ticket")


@asynccontextmanager
async def locked():
    with psycopg.connect(**connections[ALIAS].get_connection_params()) as migration:
        await asyncio.to_thread(migration.execute, "LOCK TABLE desk_ticket")
        yield


@pytest.mark.parametrize(("database", "trouble"), [("default", renamed), ("postgresql", locked)], indirect=["database"])
async def test_table_in_trouble_is_stale_and_stops_no_other(database, trouble, tickets_changed, monkeypatch):
    monkeypatch.setattr(column_reader, "LAG", 0.1)
    monkeypatch.setattr(column_queries, "SLOW", 0.1)
    track(Page, live=["hits"])
    stock = render("{% dref t.stock %}", t=await run(Ticket.objects.create))
    hits = render("{% dref p.hits %}", p=await run(Page.objects.create, path="/"))
    async with watching(stock) as client:
        await client.until(stock.key, 50)
        async with trouble():
            await tickets_changed.aincrement()
            await until_stale(client)
            await run(wait_until, lambda: "desk.ticket" in str(lag_in_health()), "health to tell", PATIENCE)
            async with watching(stock) as late:
                await until_stale(late)
            async with watching(hits) as other:
                await run(Page.objects.update, hits=1)
                await other.until(hits.key, 1)
        await until_stale(client, False)
        await run(Ticket.objects.update, stock=1)
        await client.until(stock.key, 1)
    assert await run(lag_in_health) == []


@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
async def test_pages_that_come_and_go_at_a_locked_table_take_one_thread(database, monkeypatch):
    monkeypatch.setattr(column_reader, "LAG", 0.03)
    monkeypatch.setattr(column_queries, "SLOW", 0.01)
    track(Page, live=["hits"])
    stock = render("{% dref t.stock %}", t=await run(Ticket.objects.create))
    hits = render("{% dref p.hits %}", p=await run(Page.objects.create, path="/"))
    async with watching(hits) as other, locked():
        for _ in range(column_queries.THREADS):
            async with watching(stock) as client:
                await until_stale(client)
        await run(Page.objects.update, hits=1)
        await other.until(hits.key, 1)


async def test_page_of_a_healthy_table_stays_live(database, monkeypatch, limits):
    track(Page, live=["hits"])
    stock = render("{% dref t.stock %}", t=await run(Ticket.objects.create))
    hits = render("{% dref p.hits %}", p=await run(Page.objects.create, path="/"))
    monkeypatch.setattr(column_reader, "LAG", 0.05)
    async with renamed(), watching(stock) as broken:
        await until_stale(broken)
        async with watching(hits) as healthy:
            await healthy.until(hits.key, 0)
            limits(HEARTBEAT=0.3)
            async with watching(hits) as pinged:
                await until_stale(pinged, False)


async def test_table_stays_stale_until_it_is_well_within_the_limit(database, monkeypatch):
    stock = render("{% dref t.stock %}", t=await run(Ticket.objects.create))
    monkeypatch.setattr(column_reader, "LAG", 0.05)
    async with renamed(), watching(stock) as client:
        await until_stale(client)
        (rows,) = tallies["default"].lagging
        with monkeypatch.context() as patch:
            patch.setattr(column_reader, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 6000))
            for limit, is_lagging in [(10_000, True), (20_000, False), (10_000, False)]:
                patch.setattr(column_reader, "LAG", limit)
                assert rows.check_lag() == is_lagging


async def test_rows_past_the_limit_are_refused(database, monkeypatch):
    monkeypatch.setattr(column_reader, "MAX_ROWS", 2)
    tickets = [await run(Ticket.objects.create) for _ in range(3)]
    first, second, third = (render("{% dref t.stock %}", t=each) for each in tickets)
    async with watching(first) as stays:
        async with watching(second), Client() as late:
            await late.expect("hello")
            await late.say("watch", names=[third.key])
            await late.expect("error", code="too-many-rows", names=[third.key])
            async with watching(render("{% dref t.status %}", t=tickets[0])):
                await stays.until(first.key, 50)
        async with watching(third) as client:
            await client.until(third.key, 50)


@pytest.fixture
def timed(monkeypatch):
    """Queries on a clock that only they and their pauses move. Each takes `timed.seconds`."""
    timed = SimpleNamespace(now=100.0, seconds=0.0)

    def select(*_):
        timed.now += timed.seconds
        return {}, timed.seconds

    async def sleep(seconds):
        timed.now += max(seconds, 0)

    monkeypatch.setattr(column_queries, "time", SimpleNamespace(monotonic=lambda: timed.now))
    monkeypatch.setattr(column_queries, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": sleep}))
    monkeypatch.setattr(column_queries, "_select", select)
    monkeypatch.setattr(column_queries, "SHARE", SHARE)
    return timed


async def test_queries_of_all_tables_take_a_tenth_of_the_time(timed):
    queries = column_queries.Queries()
    timed.seconds = 0.2
    for number in range(200):
        await queries.read(Table(number % 7, "default", "", None), [], [])
    assert 200 * 0.2 / (timed.now - 100) == pytest.approx(0.1, rel=0.02)


async def test_one_slow_query_causes_no_pause_but_many_do(timed):
    queries = column_queries.Queries()
    timed.seconds = 10
    ends = []
    for _ in range(4):
        await queries.read(Table(Ticket, "default", "", None), [], [])
        ends.append(timed.now - 100)
    assert ends == [10, 20, 120, 220]
