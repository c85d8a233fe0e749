"""A live page that connects again when its websocket closes, as dref.js does."""

import asyncio
import json
import threading
from contextlib import suppress

from dref_django.live.policy import Policy
from dref_django.live.protocol.wire import SUBPROTOCOL

HEADERS = [(b"host", b"testserver"), (b"origin", b"http://testserver")]
SCOPE = {"type": "websocket", "path": "/ws/", "headers": HEADERS, "subprotocols": [SUBPROTOCOL], "user": None}


class Everybody(Policy):
    def allows(self, user, name, action):
        return True

    allows_log = allows


class ScenarioPage:
    """Starts the server's event loop. After `open()`, `received` has all that the server has sent."""

    def __init__(self):
        from dref_django.live.consumers import DRefConsumer

        self.received = ""
        self._application = DRefConsumer.as_asgi()
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def open(self, **request):
        self._task = asyncio.run_coroutine_threadsafe(self._stay_connected(request), self._loop)

    async def _stay_connected(self, request):
        while True:
            with suppress(RuntimeError, OSError):  # a server closes the socket then
                await asyncio.create_task(self._connect(request))  # each connection has its own context
            await asyncio.sleep(1)

    async def _connect(self, request):
        inbox = asyncio.Queue()

        def say(message):
            inbox.put_nowait({"type": "websocket.receive", "text": json.dumps(message)})

        async def send(event):
            if event["type"] == "websocket.accept":
                say(request)
            elif event["type"] == "websocket.close":
                inbox.put_nowait({"type": "websocket.disconnect", "code": 1000})
            elif (message := json.loads(event["text"]))["type"] == "ping":
                say({"type": "pong", "ping": message["ping"]})
            else:
                self.received += event["text"]

        inbox.put_nowait({"type": "websocket.connect"})
        await self._application(dict(SCOPE), inbox.get, send)
