"""The address under which a browser reaches a request's view, also where the site is below a path."""

from __future__ import annotations

from django.http import HttpRequest
from django.utils.encoding import iri_to_uri


def removed_prefix(request: HttpRequest) -> str:
    """What `request.path` lacks. Under ASGI it has no prefix that a proxy has removed; under WSGI Django adds it."""
    if request.path != request.path_info:
        return ""
    return str(request.META.get("SCRIPT_NAME", "")).removesuffix("/")


def full_path(request: HttpRequest) -> str:
    """`request.get_full_path()`, always with the site's prefix."""
    return iri_to_uri(removed_prefix(request)) + request.get_full_path()
