"""Opens and reads a stream of Server-Sent Events."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from django.http import StreamingHttpResponse
from django.test import AsyncRequestFactory

from dref_django.live.sse import events
from tests.live.client import TIMEOUT


class Events:
    """What an EventSource is told."""

    def __init__(self, response: StreamingHttpResponse) -> None:
        self._chunks: AsyncIterator[Any] = response.streaming_content  # type: ignore[assignment]
        self.last_id = ""
        self.ids = 0

    async def close(self) -> None:
        await self._chunks.aclose()  # type: ignore[attr-defined]

    async def hear(self) -> dict[str, Any]:
        while True:
            async with asyncio.timeout(TIMEOUT):
                chunk = (await anext(self._chunks)).decode()
            fields = dict(line.split(": ", 1) for line in chunk.splitlines() if ": " in line)
            self.last_id = fields.get("id", self.last_id)
            self.ids += "id" in fields
            if "data" in fields:
                message: dict[str, Any] = json.loads(fields["data"])
                return message

    async def expect(self, type_: str, **fields: Any) -> dict[str, Any]:
        async with asyncio.timeout(TIMEOUT):  # each ping would start the wait anew
            while (message := await self.hear())["type"] == "ping" != type_:
                pass
        assert {"type": type_, **fields}.items() <= message.items(), message
        return message


@asynccontextmanager
async def listening(query: str, user: Any = None, *, session: Any = None, **headers: str) -> AsyncIterator[Events]:
    request = AsyncRequestFactory().get(f"/dref/events/?{query}", headers=headers)
    request.user = user
    if session is not None:
        request.session = session
    response = await events(request)
    assert isinstance(response, StreamingHttpResponse), response
    assert response["Content-Type"] == "text/event-stream"
    stream = Events(response)
    try:
        await stream.expect("hello")
        yield stream
    finally:
        await stream.close()
