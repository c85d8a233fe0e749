"""Flags that are being rolled out, on live pages: each page sees what they are for its own visitor."""

import logging
from typing import Any

import pytest

from dref_django import Flag
from dref_django.rollouts.visitor import COOKIE
from tests.live.client import Client

pytestmark = pytest.mark.asyncio
NAME = "dref.flag:test.checkout"


def country(request: Any) -> dict[str, Any]:
    return {"country": request.headers["x-country"]}


async def test_pages_of_two_visitors_see_different_values() -> None:
    checkout = Flag("test.checkout")
    await checkout.aroll_out(users=["ann"])
    async with Client(cookie=f"{COOKIE}=one") as one, Client(cookie=f"{COOKIE}=other") as other:
        for client in (one, other):
            await client.expect("hello")
            await client.say("watch", names=[NAME])
            await client.expect("watching", names=[NAME])
            assert await client.value(NAME) is False
        # "one" stands at 6 percent, "other" at 61.
        await checkout.aroll_out(percent=60)
        assert await one.value(NAME) is True
        await checkout.aset(True)
        assert await other.value(NAME) is True, "nothing came between"
        await checkout.aset(False)
        assert [await one.value(NAME), await other.value(NAME)] == [False, False]
        await one.say("unwatch", names=[NAME])
        await one.expect("unwatched", names=[NAME])


async def test_policy_decides_by_the_name_of_the_flag() -> None:
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", names=["dref.flag:test.secret", "dref.flag:", NAME])
        await client.expect("error", code="forbidden", names=["dref.flag:test.secret", "dref.flag:"])
        await client.expect("watching", names=[NAME])


async def test_fault_of_the_project_is_logged(settings: Any, caplog: pytest.LogCaptureFixture) -> None:
    settings.DREF_VISITOR_ATTRIBUTES = f"{__name__}.country"
    await Flag("test.checkout").aroll_out(where={"country": "de"})
    async with Client() as client:
        await client.expect("hello")
        with caplog.at_level(logging.ERROR):
            await client.say("watch", names=[NAME])
            await client.expect("watching", names=[NAME])
            assert await client.value(NAME) is False
            await client.expect("error", code="invalid-value", names=[NAME])
            await Flag("test.checkout").aset(True)
            await client.until(NAME, True)
    assert "DREF_VISITOR_ATTRIBUTES has failed" in caplog.text


async def test_page_whose_task_fails_is_told_to_connect_again(monkeypatch, caplog):
    monkeypatch.setattr("dref_django.live.sources.flags.to_json", lambda _: 1 / 0)
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", names=[NAME])
        await client.expect("watching", names=[NAME])
        await client.expect("error", code="unavailable")
    assert "ZeroDivisionError" in caplog.text
