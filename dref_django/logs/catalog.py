"""Finds logs by their names, for the admin, the shell, pages and health."""

from __future__ import annotations

from typing import Any, Final

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.backends.recipes import new_idempotency_key, pages
from dref_django.backends.support import lack_of
from dref_django.core.commands import Append, Read, Scan
from dref_django.core.names import grouped

from .log import Log, declared_logs, known_log, undeclared
from .pages import PAGE_SIZE, REGISTER, open_name

PROBE: Final = grouped("probe", "dref.health")
"""Never has a value, so an Append to it changes nothing."""


def log_for(name: str, using: str = conf.DEFAULT_ALIAS) -> Log[Any]:
    """The declared log of that name, or one without a type that has the stored bounds."""
    return known_log(name, using) or undeclared(name, using)


def declaring_alias(name: str) -> str | None:
    """The first backend on which this process declares a log of that name."""
    return next((alias for alias in conf.aliases() if known_log(name, alias)), None)


def is_stored(name: str, using: str = conf.DEFAULT_ALIAS) -> bool:
    return backends.get_backend(using).execute([Read(open_name(name))])[0].data is not None


def stored_names(prefix: str = "", using: str = conf.DEFAULT_ALIAS) -> list[str]:
    """Sorted. It reads one row per log, and none of their pages."""
    found = pages(backends.get_backend(using), Scan(REGISTER + prefix, limit=1000))
    return [row.name.removeprefix(REGISTER) for rows in found for row in rows]


def names(prefix: str = "", using: str = conf.DEFAULT_ALIAS) -> list[str]:
    """Of all logs that are declared or stored, sorted."""
    return sorted({*stored_names(prefix, using), *(name for name in declared_logs(using) if name.startswith(prefix))})


def why_unsupported(backend: backends.Backend, timeout: float) -> tuple[str, ...]:
    """Why the logs that this process declares can take no event on this backend."""
    if not declared_logs(backend.params.alias):
        return ()
    error = lack_of(backend, Append(PROBE, b"probe", PAGE_SIZE, new_idempotency_key()), timeout)
    return () if error is None else (f"events cannot be appended to logs: {error}",)
