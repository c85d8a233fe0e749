"""Clients that poll as dref-poll.js does, and a site for them."""

import asyncio
import json
from collections import deque

from asgiref.sync import sync_to_async
from django import test
from django.db import connections
from django.http import HttpResponse
from django.template import engines
from django.urls import include, path

from tests.live.client import TIMEOUT, Client
from tests.live.sources.columns.pages import ALIAS, Element

URL = "/dref/poll/"
HEADERS = {"DRef-Refresh": "poll"}


def page(request):
    return HttpResponse(engines["django"].from_string("{% load dref %}" + request.GET["tag"]).render({}, request))


urlpatterns = [path("", page), path("dref/", include("dref_django.urls"))]


class Poller:
    """One page. `values` and `errors` have what it shows, by key."""

    def __init__(self, *names, browser=None, **more):
        self.browser = browser or test.Client()
        self.browser.defaults.setdefault("wsgi.multiprocess", False)
        self.wanted = {"names": list(names), **more}
        self.state = {}
        self.seen = {}
        self.values = {}
        self.errors = {}

    @classmethod
    def of_tag(cls, tag, browser):
        element = Element(browser.get("/", {"tag": tag}).text)
        return cls(element.key, browser=browser, rights={element.key: element.attributes["data-right"]})

    def request(self, **extra):
        body = {**(self.state or self.wanted), "seen": "".join(self.seen.values())}
        return self.browser.post(URL, body, content_type="application/json", headers=HEADERS, **extra)

    def poll(self):
        """Returns the messages."""
        answer = self.request().json()
        if answer.get("renew"):
            self.state = {}
            answer = self.request().json()
        self.state |= {field: answer[field] for field in ("pass", "marks") if field in answer}
        for message in answer["messages"]:
            if message["type"] == "snapshot":
                self.seen[message["name"]] = message["epoch"]
                self.values[message["name"]] = json.loads(message["text"])
                self.errors.pop(message["name"], None)
            for key in message.get("names", ()):
                self.errors[key] = message["code"]
                self.seen.pop(key, None)
        return answer["messages"]


class PollingClient(Client):
    """Stands in for the websocket's client, so that the same tests run against both."""

    def __init__(self):
        self.texts = {}
        self.positions = {}
        self._messages = deque([{"type": "hello"}])

    async def __aenter__(self):
        return self

    async def __aexit__(self, *exc_info):
        pass

    async def say(self, type_, **message):
        self._poller = Poller(**message)

    async def hear(self):
        async with asyncio.timeout(TIMEOUT):
            while not self._messages:
                self._messages += await sync_to_async(self._poll, thread_sensitive=False)()
        message = self._messages.popleft()
        self._apply(message)
        return message

    def _poll(self):
        try:
            return self._poller.poll()
        finally:
            if ALIAS in connections:
                connections[ALIAS].close()
