"""Keeps a request that a page makes by itself from changing its visitor's session or messages."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, wraps
from typing import Any, Final

from django.conf import settings
from django.core.handlers.base import BaseHandler
from django.http import HttpRequest, HttpResponseBase

_SESSION_WRITES: Final = ("save", "create", "delete", "cycle_key")
"""`flush()` is made of these. So it signs the visitor out for this request only, which is right."""


def read_only(session: Any) -> Any:
    """Makes this session object forget its changes in place of storing them, and returns it."""
    for name in _SESSION_WRITES:
        setattr(session, name, _skip)
        setattr(session, f"a{name}", _askip)
    return session


def _skip(*args: object, **kwargs: object) -> None:
    pass


async def _askip(*args: object, **kwargs: object) -> None:
    pass


def protect(request: HttpRequest) -> None:
    """Call it before any middleware: the session and the messages that the request gets will be read-only."""
    kind: Any = request.__class__
    request.__class__ = _protected(kind)


@cache
def _protected(kind: Any) -> Any:
    def __setattr__(self: HttpRequest, name: str, value: Any) -> None:  # noqa: N807
        if name == "session" and hasattr(value, "save"):
            read_only(value)
        elif name == "_messages" and hasattr(value, "update"):
            value.update = _skip
        kind.__setattr__(self, name, value)

    return type(kind.__name__, (kind,), {"__setattr__": __setattr__})


def drop_session_cookie(response: HttpResponseBase) -> None:
    """`SessionMiddleware` renews or deletes the cookie even if the session has stored nothing."""
    response.cookies.pop(settings.SESSION_COOKIE_NAME, None)


@cache
def wrap_handlers(is_refresh: Callable[[], bool]) -> None:
    """For a site that is not served by our ASGI application. No signal of Django's passes the request."""
    handler: Any = BaseHandler
    blocking = handler.get_response
    awaitable = handler.get_response_async

    @wraps(blocking)
    def get_response(self: BaseHandler, request: HttpRequest) -> Any:
        if not is_refresh():
            return blocking(self, request)
        protect(request)
        response = blocking(self, request)
        drop_session_cookie(response)
        return response

    @wraps(awaitable)
    async def get_response_async(self: BaseHandler, request: HttpRequest) -> Any:
        if not is_refresh():
            return await awaitable(self, request)
        protect(request)
        response = await awaitable(self, request)
        drop_session_cookie(response)
        return response

    handler.get_response = get_response
    handler.get_response_async = get_response_async
