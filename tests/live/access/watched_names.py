"""Finds out what a visitor's websocket may watch."""

from tests.live.client import Client


async def watched(rights, **connection):
    async with Client(**connection) as client:
        await client.expect("hello")
        await client.say("watch", names=list(rights), rights=rights)
        return (await client.hear())["type"] == "watching"
