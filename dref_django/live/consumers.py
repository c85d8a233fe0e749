"""The websocket of live pages, as a consumer for Channels."""

from __future__ import annotations

import logging
from typing import Any

from dref_django.backends import settings as conf

from . import policy, settings
from .access import origin, tenants
from .access.sessions import UserSession, login_of
from .page.connection import PageConnection
from .protocol import wire

try:
    from channels.generic.websocket import AsyncWebsocketConsumer
except ImportError as error:
    raise ImportError(
        "Live pages need Channels, which is not installed: pip install 'dref-django[channels]'"
    ) from error


logger = logging.getLogger("dref_django")


class DRefConsumer(AsyncWebsocketConsumer):  # type: ignore[misc]
    """Serves the protocol of docs/internals/protocol.md to one websocket. Put it behind `SessionMiddlewareStack`.

    `DRefConsumer.as_asgi(using="fast")` serves the refs of another alias.
    """

    using = conf.DEFAULT_ALIAS
    # The fan-out uses no channel layer, so no websocket needs a queue in one.
    channel_layer_alias = "dref_django does not use one"

    def __init__(self, using: str = conf.DEFAULT_ALIAS) -> None:
        super().__init__()
        self.using = using
        self._connection: PageConnection | None = None

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        try:
            await super().__call__(scope, receive, send)
        finally:  # also when the server cancels us, and when a handler raised
            if self._connection is not None:
                self._session.leave(self._connection)
                await self._connection.end()

    async def connect(self) -> None:
        bounds = settings.configured()
        if reason := origin.refusal(origin.request_of(self.scope), bounds.origins):
            logger.warning("dref: refused a websocket: %s", reason)
            await self.close()  # before it was accepted: the handshake is answered with 403
            return
        offered = self.scope.get("subprotocols") or []
        supported = not offered or wire.SUBPROTOCOL in offered
        await self.accept(wire.SUBPROTOCOL if offered and supported else None)
        if not supported:
            text = f"this server speaks {wire.SUBPROTOCOL}, not {', '.join(offered)}"
            await self.send(wire.error("unsupported-protocol", text[:200]))
            await self.close(wire.UNSUPPORTED)
            return
        login, user = await login_of(self.scope.get("session"), self.scope.get("user"), self.scope)
        tenants.current.set(login.tenant)
        self._connection = PageConnection(
            self.using, bounds, policy.configured(), user, self.send, self.close, self.scope, login.session
        )
        self._session = UserSession.join(self._connection, login, bounds.recheck)
        await self._connection.open()

    async def receive(self, text_data: str | None = None, bytes_data: bytes | None = None) -> None:
        if self._connection is not None:
            await self._connection.receive(text_data if text_data is not None else "")
