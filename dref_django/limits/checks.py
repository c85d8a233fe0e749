"""System checks of limits."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from dref_django import backends
from dref_django.backends import settings as conf

from . import catalog
from .limit import declared_limits
from .settings import configured


def check_limits(**_: Any) -> list[checks.CheckMessage]:
    """dref.E140: DREF_LIMITS is wrong. dref.E141: a limit names no back end. dref.W142: a throttle's rate is wrong."""
    messages: list[checks.CheckMessage] = []
    try:
        if hasattr(settings, "DREF_LIMITS"):
            configured()
    except ImproperlyConfigured as error:
        messages.append(checks.Error(str(error), id="dref.E140"))
    with suppress(Exception):  # Django's own checks report a URLconf that cannot be imported
        messages += [checks.Warning(problem, id="dref.W142") for problem in catalog.load()]
    with suppress(ImproperlyConfigured):  # dref.E001
        aliases = conf.aliases()
        messages += [
            checks.Error(f"{each!r} names no back end.", hint=f"There are: {', '.join(aliases)}.", id="dref.E141")
            for each in declared_limits()
            if each.using not in aliases
        ]
    return messages


def check_support(**_: Any) -> list[checks.CheckMessage]:
    """dref.W143: the back end of a limit lacks the command Take."""
    try:
        used = [backends.get_backend(alias) for alias in conf.aliases()]
    except ImproperlyConfigured:
        return []  # dref.E001
    with suppress(Exception):  # as above
        catalog.load()
    reasons = [catalog.why_unsupported(backend, backend.params.timeout) for backend in used]
    return [checks.Warning(reason, id="dref.W143") for reason in reasons if reason]
