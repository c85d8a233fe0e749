"""A stand-in for the connection to a slow client."""

import asyncio
import json
from typing import Any, Self

from dref_django.live.page.connection import PageConnection
from dref_django.live.settings import Limits
from tests.live.client import TIMEOUT, OnlyTest


class GatedCarrier:
    """Carries one connection. What it sends piles up in `sent`; a closed gate stalls it as a full socket would."""

    def __init__(self, *, answers_pings: bool = True, **limits: Any) -> None:
        self.sent: list[dict[str, Any]] = []
        self.characters = 0
        self.gate = asyncio.Event()
        self.gate.set()
        self.closed: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._answers_pings = answers_pings
        self._news = asyncio.Condition()
        self.connection = PageConnection("default", Limits(**limits), OnlyTest(), None, self._send, self._close)

    async def __aenter__(self) -> Self:
        await self.connection.open()
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.connection.end()

    async def _send(self, text: str) -> None:
        await self.gate.wait()
        message = json.loads(text)
        self.characters += len(text)
        async with self._news:
            self.sent.append(message)
            self._news.notify_all()
        if message["type"] == "ping" and self._answers_pings:
            self.connection.spawn(self.connection.receive(json.dumps({"type": "pong", "ping": message["ping"]})))

    async def _close(self, code: int) -> None:
        self.closed.set_result(code)

    async def say(self, type_: str, **message: Any) -> None:
        await self.connection.receive(json.dumps({"type": type_, **message}))

    def values(self, name: str) -> list[Any]:
        return [json.loads(each["text"]) for each in self.sent if each.get("name") == name and "text" in each]

    async def until(self, name: str, value: Any) -> None:
        async with asyncio.timeout(TIMEOUT), self._news:
            await self._news.wait_for(lambda: self.values(name)[-1:] == [value])
