"""Asks the project's own middleware who the visitor of a connection is.

The handshake passes through `MIDDLEWARE` as a GET, to a view that notes `request.user`. It is a refresh, so the session
and the messages are read-only. What the middleware writes to the default database is rolled back.
"""

from __future__ import annotations

import contextlib
import contextvars
import logging
from collections.abc import Iterator, Mapping
from functools import cache
from io import BytesIO
from typing import Any, NamedTuple

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.asgi import ASGIRequest
from django.core.handlers.base import BaseHandler
from django.core.signals import setting_changed
from django.db import DatabaseError, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import ResolverMatch

from dref_django.core.hooks import current_request, no_trace
from dref_django.core.hooks.view_exemptions import endpoint

from . import origin, tenants

logger = logging.getLogger("dref_django")


class Visit(NamedTuple):
    """What a view would find on the request."""

    user: Any
    """None in a project without authentication middleware."""
    session: Any
    tenant: Any


def is_needed() -> bool:
    """With only Django's ordinary middleware, the user is the session's."""
    return any(not path.startswith("django.") or "RemoteUser" in path for path in settings.MIDDLEWARE)


def ask(scope: Mapping[str, Any]) -> Visit | None:
    """If a middleware answers by itself, as with a redirect, returns only the tenant, or None. Blocks."""
    request = _Handshake(origin.request_of(scope).scope, BytesIO())
    no_trace.protect(request)
    with tenants.restored(), _rolled_back(request):
        # In an empty context, so that what the middleware activates, such as a language, stays there.
        response = contextvars.Context().run(_serve, request)
    if request.visit is None:
        _report(response.status_code)
        if (tenant := tenants.tenant_of(request)) is not None:  # the session's user is in this tenant's tables
            return Visit(None, None, tenant)
    return request.visit


def _serve(request: HttpRequest) -> Any:
    current_request.begin_refresh("socket")
    return _handler().get_response(request)


@contextlib.contextmanager
def _rolled_back(request: HttpRequest) -> Iterator[None]:
    """Undoes a token's rotation, whose new cookie would never arrive, and a note of the user's last activity."""
    with contextlib.ExitStack() as stack:
        if request.COOKIES or "Authorization" in request.headers:
            with contextlib.suppress(DatabaseError, ImproperlyConfigured):  # a guest needs no database
                stack.enter_context(transaction.atomic())
                stack.callback(transaction.set_rollback, True)
        yield


class _Handshake(ASGIRequest):
    visit: Visit | None = None

    def is_secure(self) -> bool:
        """A proxy may leave its header out for websockets, and `SECURE_SSL_REDIRECT` would then refuse them all."""
        return super().is_secure() or self.headers.get("Origin", "").startswith("https:")


@endpoint
def _note_visitor(request: _Handshake) -> HttpResponse:
    user = getattr(request, "user", None)
    session = getattr(request, "session", None)
    # Both are lazy, and must be loaded while the middleware is in effect.
    getattr(user, "is_authenticated", None)
    if session is not None:
        session.keys()
    request.visit = Visit(user, session, tenants.tenant_of(request))
    return HttpResponse(status=204)  # which no cache stores


_note_visitor.login_required = False  # type: ignore[attr-defined]


class _Handler(BaseHandler):
    def resolve_request(self, request: HttpRequest) -> ResolverMatch:
        request.resolver_match = ResolverMatch(_note_visitor, (), {}, url_name="dref-websocket", route="")
        return request.resolver_match


@cache
def _handler() -> _Handler:
    handler = _Handler()
    handler.load_middleware()
    return handler


@cache
def _report(status: int) -> None:
    logger.warning(
        "dref: a middleware answered the handshake of a live page with status %d, so only the session says who its "
        "visitor is. If your middleware sets the user or tenant, let the path in DREF_LIVE['URL'] pass",
        status,
    )


def _forget(**_: object) -> None:
    _handler.cache_clear()
    _report.cache_clear()


setting_changed.connect(_forget, dispatch_uid="dref_django.live.middleware")
