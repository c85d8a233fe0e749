"""The protocol of live pages as Server-Sent Events: an async view, for pages that cannot have a websocket.

path("dref/events/", dref_django.live.sse.events)

GET /dref/events/?name=visits&prefix=shop.public.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncIterator
from typing import Any, Final

from django.core.handlers.asgi import ASGIRequest
from django.http import HttpRequest, HttpResponse, HttpResponseBase, HttpResponseForbidden
from django.utils.functional import lazy

from dref_django.backends import settings as conf
from dref_django.core.views import V, endpoint

from . import limits, origin, policy
from .connection import Connection
from .event_stream import event_stream
from .sessions import Session, login_of
from .view import to_json

logger = logging.getLogger("dref_django")

MAX_ID: Final = 2048
"""Characters of an event's id. A page that holds more positions than fit is sent snapshots when it connects again."""
RETRY: Final = 1000
"""Milliseconds after which the browser connects again."""


def policy_endpoint(view: V) -> V:
    """An `endpoint` that asks the policy, which also says whether `LoginRequiredMiddleware` applies to it."""
    view = endpoint(view)
    view.login_required = lazy(is_login_required, bool)()  # type: ignore[attr-defined]
    return view


def is_login_required() -> bool:
    """A project's policy that does not say may rely on the middleware. Ours denies anonymous visitors by itself."""
    configured = policy.configured()
    said = getattr(configured, "login_required", None)
    return type(configured) not in (policy.Policy, policy.AsyncPolicy) if said is None else bool(said)


@policy_endpoint
async def events(request: HttpRequest, using: str = conf.DEFAULT_ALIAS) -> HttpResponseBase:
    """Streams the messages of docs/protocol.md about what `name` and `prefix` in the query ask for.

    Needs an ASGI server. The rights are those of the websocket; `Last-Event-ID` resumes.
    """
    if not isinstance(request, ASGIRequest):
        return HttpResponse("Server-Sent Events need an ASGI server.\n", status=501, content_type="text/plain")
    if request.method != "GET":
        return HttpResponse(status=405, headers={"Allow": "GET"})
    bounds = limits.configured()
    request.get_host()  # raises DisallowedHost
    if "Origin" in request.headers and (reason := origin.refusal(request, bounds.origins)):
        logger.warning("dref: refused a stream of Server-Sent Events: %s", reason)
        return HttpResponseForbidden("Pages of this origin may not connect.\n", content_type="text/plain")
    return event_stream(_Stream(request, using, bounds).run())


class _Stream:
    """One page. A message counts as received when the server asks for the next one."""

    def __init__(self, request: ASGIRequest, using: str, bounds: limits.Limits) -> None:
        self._request, self._using, self._bounds = request, using, bounds
        self._texts: asyncio.Queue[str | None] = asyncio.Queue(1)
        self._positions: dict[str, list[Any]] | None = {}
        """The positions that the page holds. Stays None once they no longer fit into an event's id."""

    async def run(self) -> AsyncIterator[str]:
        login, user = await login_of(getattr(self._request, "session", None), getattr(self._request, "user", None))
        connection = Connection(
            self._using,
            self._bounds,
            policy.configured(),
            user,
            self._texts.put,
            self._close,
            self._request.scope,
        )
        session = Session.join(connection, login, self._bounds.recheck)
        try:
            yield f"retry: {RETRY}\n\n"
            await connection.open()
            await connection.receive(self._watch())
            while (text := await self._texts.get()) is not None:
                message = json.loads(text)
                if message["type"] == "ping":
                    yield f"event: ping\ndata: {text}\n\n"
                    await connection.receive(json.dumps({"type": "pong", "ping": message["ping"]}))
                else:
                    yield self._event(message, text)
        finally:
            session.leave(connection)
            await connection.end()

    def _watch(self) -> str:
        query = self._request.GET
        message = {"type": "watch", "names": query.getlist("name"), "prefixes": query.getlist("prefix")}
        held = self._request.headers.get("Last-Event-ID") or query.get("resume", "")
        return json.dumps({**message, "tickets": _tickets(query.get("tickets", "{}")), "resume": _resumed(held)})

    def _event(self, message: dict[str, Any], text: str) -> str:
        name, version = message.get("name"), message.get("version")
        if name is None or version is None or self._positions is None:
            return f"data: {text}\n\n"
        epoch = message.get("epoch", self._positions.get(name, [""])[0])
        self._positions[name] = [epoch, version]
        known = to_json(self._positions)
        if len(known) > MAX_ID:
            self._positions, known = None, ""  # an empty id makes the browser forget the one that it has
        return f"id: {known}\ndata: {text}\n\n"

    async def _close(self, code: int) -> None:
        await self._texts.put(None)


def _tickets(text: str) -> Any:
    """What is not JSON is passed on, so that the connection answers that it is malformed."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return text


def _resumed(last: str) -> dict[str, Any]:
    """Parses the positions in a `Last-Event-ID` or in the query of dref.js. Ignores invalid input."""
    try:
        positions = json.loads(last) if len(last) <= MAX_ID else {}
    except (ValueError, RecursionError):
        return {}
    if not isinstance(positions, dict):
        return {}
    return {
        name: position
        for name, position in positions.items()
        if isinstance(position, list) and [type(part) for part in position] == [str, int]
    }
