"""Decides from which origins pages may connect: those that could also POST a form here, by Django's own rules.

The same-origin policy does not apply to websockets, yet they carry the cookies. Without this check any page on the web
could watch refs with its visitor's permissions.
"""

from collections.abc import Iterable, Mapping
from io import BytesIO
from typing import Any, Final
from urllib.parse import urlsplit

from django.conf import settings
from django.core.exceptions import DisallowedHost
from django.core.handlers.asgi import ASGIRequest
from django.http import HttpRequest
from django.utils.http import is_same_domain

LONGEST: Final = 200  # maximum characters of a header that a refusal quotes


def request_of(scope: Mapping[str, Any]) -> ASGIRequest:
    """Builds a request from a websocket's handshake, so that Django's own code can read its headers."""
    scheme = "https" if scope.get("scheme") in ("wss", "https") else "http"
    http = {"path": "/", "headers": [], **scope, "type": "http", "method": "GET", "scheme": scheme}
    return ASGIRequest(http, BytesIO())


def refusal(request: HttpRequest, origins: Iterable[str]) -> str:
    """Returns why the request's origin or host may not connect and what to do about it, or "" if it may.

    The allowed origins are the site's own (with a host in ALLOWED_HOSTS), CSRF_TRUSTED_ORIGINS and `origins`. A request
    without an Origin header is rejected. Browsers always send one for websockets, but not for all HTTP requests, so
    views call this only if the header is present.
    """
    try:
        host = request.get_host().lower()
    except DisallowedHost as error:
        return str(error)
    origin = request.headers.get("Origin", "").lower()
    try:
        scheme, netloc = urlsplit(origin)[:2]
    except ValueError:
        scheme = netloc = ""
    if scheme not in ("http", "https") or not netloc:
        return f"its Origin header is {origin[:LONGEST]!r}, which is not an http or https origin"
    if netloc == host and (scheme == "https" or not request.is_secure()):
        return ""
    if any(_matches(scheme, netloc, trusted) for trusted in (*settings.CSRF_TRUSTED_ORIGINS, *origins)):
        return ""
    return (
        f"the page's origin is {origin[:LONGEST]!r}, the server is {host[:LONGEST]!r}. If that page may connect, add "
        "its origin to CSRF_TRUSTED_ORIGINS or DREF_LIVE['ORIGINS']; behind a proxy check the Host header that it "
        "passes on"
    )


def _matches(scheme: str, netloc: str, trusted: str) -> bool:
    trusted_scheme, trusted_netloc = urlsplit(trusted)[:2]
    return scheme == trusted_scheme and is_same_domain(netloc, trusted_netloc.lstrip("*"))
