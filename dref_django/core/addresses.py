"""Builds the path under which a browser reaches a request's view, also if the site is served below a URL prefix."""

from django.http import HttpRequest
from django.utils.encoding import iri_to_uri


def removed_prefix(request: HttpRequest) -> str:
    """Returns the site's URL prefix if `request.path` lacks it, as under ASGI when a proxy has removed it; else ""."""
    if request.path != request.path_info:
        return ""
    return str(request.META.get("SCRIPT_NAME", "")).removesuffix("/")


def full_path(request: HttpRequest) -> str:
    """Returns `request.get_full_path()`, with the site's URL prefix even if a proxy has removed it."""
    return iri_to_uri(removed_prefix(request)) + request.get_full_path()
