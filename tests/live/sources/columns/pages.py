"""Renders tags, and watches what they have written as dref.js does."""

import asyncio
import json
from contextlib import asynccontextmanager
from html.parser import HTMLParser

from django.db import connections
from django.template import engines

from dref_django.live.protocol.wire import ALIAS_SEPARATOR
from tests.live.client import Client

ALIAS = "desk"


class Element(HTMLParser):
    """The first element of some HTML, with all its text."""

    def __init__(self, html):
        super().__init__()
        self.html, self.attributes, self.text = html, None, ""
        self.feed(html)

    def handle_starttag(self, tag, attrs):
        if state := dict(attrs).get("data-dref-block"):
            self.attributes = json.loads(state)["refs"][0]
        elif self.attributes is None:
            self.attributes = dict(attrs)

    def handle_data(self, data):
        self.text += data

    @property
    def key(self):
        alias = self.attributes.get("data-using")
        return self.attributes["name"] + (ALIAS_SEPARATOR + alias if alias else "")


def render(source, **context):
    return Element(engines["django"].from_string("{% load dref l10n tz %}" + source).render(context))


async def run(work, *args, **kwargs):
    """Calls the ORM as another process would: on a connection that ends with the call."""

    def call():
        try:
            return work(*args, **kwargs)
        finally:
            connections.close_all()

    return await asyncio.to_thread(call)


@asynccontextmanager
async def watching(*elements, **more):
    async with Client() as client:
        await client.expect("hello")
        tickets = {each.key: each.attributes["data-ticket"] for each in elements if "data-ticket" in each.attributes}
        answer = await client.watch(
            *(each.key for each in elements if each.key not in tickets), tickets=tickets, **more
        )
        assert sorted(answer["names"]) == sorted({each.key for each in elements})
        yield client


async def until_stale(client, is_stale=True):
    while True:
        message = await client.hear()
        if message["type"] == "ping":
            await client.say("pong", ping=message["ping"])
            if message.get("stale", False) == is_stale:
                return
