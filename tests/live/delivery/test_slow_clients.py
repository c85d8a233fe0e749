"""Clients that do not keep up: bounded, conflated, dropped when they are dead, and no burden to the others."""

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest

from dref_django import Counter, DRef
from tests.live.client import TIMEOUT
from tests.live.delivery.carriers import GatedCarrier

pytestmark = pytest.mark.asyncio


FIRST, SECOND = Counter("test.slow.a"), Counter("test.slow.b")


@pytest.fixture
async def prompt() -> AsyncIterator[GatedCarrier]:
    """Somebody who keeps up, watching two counters."""
    async with GatedCarrier() as carrier:
        await carrier.say("watch", names=["test.slow.a", "test.slow.b"])
        yield carrier


async def test_stalled_client_has_one_item_a_name_and_ends_on_the_last_value(prompt: GatedCarrier) -> None:
    async with GatedCarrier() as slow:
        await slow.say("watch", names=["test.slow.a", "test.slow.b"])
        await slow.until("test.slow.a", 0)
        await slow.until("test.slow.b", 0)
        slow.gate.clear()
        for number in range(1, 501):
            await FIRST.aset(number)
            await SECOND.aset(-number)
            if number % 100 == 0:  # the other one is on time all the while
                await prompt.until("test.slow.a", number)
                await prompt.until("test.slow.b", -number)
        slow.gate.set()
        await slow.until("test.slow.a", 500)
        await slow.until("test.slow.b", -500)
        # Each name: the snapshot, at most one change on its way when the gate closed, and the newest.
        assert len(slow.values("test.slow.a")) <= 3
        assert len(slow.values("test.slow.b")) <= 3


async def test_client_that_acknowledges_nothing_is_sent_no_more_than_the_window() -> None:
    large = DRef[str]("test.large")
    end = Counter("test.end")
    async with GatedCarrier(answers_pings=False, window=10_000) as silent, GatedCarrier(window=10_000) as prompt:
        for carrier in (silent, prompt):
            await carrier.say("watch", names=["test.large"])
        for number in range(100):
            value = chr(ord("a") + number % 26) * 1000 + str(number)
            await large.aset(value)
            await prompt.until("test.large", value)
        assert silent.characters < 10_000 + 1_500  # a message that began within the window may end beyond it
        last = max(message["ping"] for message in silent.sent if message["type"] == "ping")
        await silent.say("pong", ping=last)
        await silent.until("test.large", value)
        await silent.say("watch", names=["test.end"])
        await silent.until("test.end", await end.aget())


async def test_client_that_answers_no_pings_is_dropped() -> None:
    async with GatedCarrier(answers_pings=False, heartbeat=0.05) as dead:
        async with asyncio.timeout(TIMEOUT):
            assert await dead.closed == 4408
        assert dead.sent[-1]["code"] == "unresponsive"


async def test_client_whose_socket_is_stuck_is_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dref_django.live.page.connection.CLOSE_TIMEOUT", 0.05)
    async with GatedCarrier(heartbeat=0.05) as stuck:
        stuck.gate.clear()
        async with asyncio.timeout(TIMEOUT):
            assert await stuck.closed == 4408


async def test_client_that_answers_pings_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    alive = GatedCarrier(heartbeat=0.05)
    clock = SimpleNamespace(monotonic=lambda: 0.05 * len(alive.sent))  # one heartbeat per ping, however late it is
    monkeypatch.setattr("dref_django.live.delivery.outbox.time", clock)
    async with alive, GatedCarrier(answers_pings=False, heartbeat=0.2) as dead:
        async with asyncio.timeout(TIMEOUT):
            await dead.closed  # in this time the other one has been pinged many times
        assert not alive.closed.done()
        assert len([message for message in alive.sent if message["type"] == "ping"]) >= 3


async def test_client_that_asks_and_takes_no_answers_is_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dref_django.live.page.connection.CLOSE_TIMEOUT", 0.05)
    async with GatedCarrier(rate=1e6, burst=1000) as greedy:
        greedy.gate.clear()
        for _ in range(300):
            await greedy.say("unwatch", names=["test.a"])
        async with asyncio.timeout(TIMEOUT):
            assert await greedy.closed == 4429
