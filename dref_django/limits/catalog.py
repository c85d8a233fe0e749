"""Finds limits and their keys for the admin and the shell, and what keeps them from working."""

from __future__ import annotations

import sys
from typing import Final

from django.conf import settings
from django.urls import get_resolver

from dref_django.backends.base import Backend
from dref_django.backends.support import lack_of
from dref_django.core.commands import Take, Window
from dref_django.core.names import grouped

from .addresses import parsed
from .keys import PREFIX, key_text
from .limit import Limit, declared_limits
from .outages import outages_of

PROBE: Final = Take(grouped("probe", PREFIX), 1, (Window(1000, 1),))
"""Only a Take shows whether the server knows the command. Its entry expires at once."""


def load() -> list[str]:
    """Imports the views, which declare limits. Returns what is wrong with the rates of Django REST framework."""
    if getattr(settings, "ROOT_URLCONF", None):
        get_resolver().url_patterns  # noqa: B018
    throttling = sys.modules.get("dref_django.limits.throttling")
    return [] if throttling is None else list(throttling.declare_scopes())


def limits(using: str) -> list[Limit]:
    load()
    return [each for each in declared_limits() if each.using == using]


def typed_key(limit: Limit, text: str) -> str:
    """The key that an operator means. An IPv6 address means its network, unless the text itself has counts."""
    address = parsed(text.strip())
    meant = text.strip() if address is None else key_text(address)
    return text if meant == text or any(each.used for each in limit.usage(text)) else meant


def why_unsupported(backend: Backend, timeout: float) -> str:
    """Why the limits that this process declares can never count on this backend; "" if they can."""
    is_used = any(each.using == backend.params.alias for each in declared_limits())
    error = lack_of(backend, PROBE, timeout) if is_used else None
    return "" if error is None else f"rate limits cannot count calls: {error}"


def why_failing(backend: Backend, timeout: float) -> tuple[str, ...]:
    """For the health check."""
    reason = why_unsupported(backend, timeout) or outages_of(backend).trouble()
    return (reason,) if reason else ()
