"""Finds rate limits and their keys for the admin and the shell, and reports why they cannot count."""

import sys
from typing import Final

from django.conf import settings
from django.urls import get_resolver

from dref_django.backends.base import Backend
from dref_django.backends.server_commands import lack_of
from dref_django.core.commands import Take, Window
from dref_django.core.names import grouped

from .addresses import parsed
from .keys import PREFIX, key_text
from .limit import Limit, declared_limits
from .outages import outages_of

PROBE: Final = Take(grouped("probe", PREFIX), 1, (Window(1000, 1),))
"""The command that tests whether the server supports rate limits; only a Take shows that. Its entry expires at once."""


def load() -> list[str]:
    """Imports the views, so that their limits are declared. Returns the errors in Django REST framework's rates."""
    if getattr(settings, "ROOT_URLCONF", None):
        get_resolver().url_patterns  # noqa: B018
    throttling = sys.modules.get("dref_django.limits.throttling")
    return [] if throttling is None else list(throttling.declare_scopes())


def limits(using: str) -> list[Limit]:
    load()
    return [each for each in declared_limits() if each.using == using]


def typed_key(limit: Limit, text: str) -> str:
    """Returns the key that an operator means by `text`.

    An IPv6 address means its network, unless `text` itself is a key that has counts.
    """
    address = parsed(text.strip())
    meant = text.strip() if address is None else key_text(address)
    return text if meant == text or any(each.used for each in limit.usage(text)) else meant


def why_unsupported(backend: Backend, timeout: float) -> str:
    """Returns why `backend` cannot support the rate limits that this process declares, or "" if no cause is found."""
    is_used = any(each.using == backend.params.alias for each in declared_limits())
    error = lack_of(backend, PROBE, timeout) if is_used else None
    return "" if error is None else f"rate limits cannot count calls: {error}"


def why_failing(backend: Backend, timeout: float) -> tuple[str, ...]:
    """Returns a message for the health check if rate limits cannot count calls on `backend`, or else `()`."""
    reason = why_unsupported(backend, timeout) or outages_of(backend).trouble()
    return (reason,) if reason else ()
