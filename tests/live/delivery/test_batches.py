"""The values that wait for a page are one message, if the page has said that it understands that."""

import pytest

from dref_django import DRef
from dref_django.live.delivery import outbox
from tests.live.client import Client

pytestmark = pytest.mark.asyncio

NAMES = [f"test.{number}" for number in range(6)]


async def messages_until_all_values(**asked):
    """Of a page that joins one which has the values already."""
    async with Client() as first, Client() as second:
        for client in (first, second):
            await client.expect("hello")
        await first.watch(*NAMES)
        for name in NAMES:
            await first.until(name, "x" * 100)
        await second.watch(*NAMES, **asked)
        sizes = []
        while sum(sizes) < len(NAMES):
            sizes.append(len((await second.hear()).get("messages", [1])))
        return sizes


@pytest.fixture(autouse=True)
def _values(_isolated):
    for name in NAMES:
        DRef(name).set("x" * 100)


async def test_waiting_values_are_one_message():
    assert await messages_until_all_values(batch=True) == [6]


async def test_client_that_asks_for_no_batches_gets_each_value_alone():
    assert await messages_until_all_values() == [1] * 6


async def test_batch_has_a_limit(monkeypatch):
    monkeypatch.setattr(outbox, "BATCH", 300)
    assert await messages_until_all_values(batch=True) == [2, 2, 2]
