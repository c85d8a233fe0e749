"""A project's own consumer, and a websocket to an ASGI application."""

from channels.generic.websocket import AsyncWebsocketConsumer
from channels.testing import WebsocketCommunicator

from tests.live.client import ORIGIN


class Chat(AsyncWebsocketConsumer):
    async def connect(self):
        await self.accept()
        await self.send(f"hello, {self.scope['user']}")


def socket(application, address, origin=ORIGIN):
    return WebsocketCommunicator(application, address, [(b"host", b"testserver"), (b"origin", origin.encode())])
