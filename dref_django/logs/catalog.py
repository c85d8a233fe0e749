"""Finds logs by name, for the admin, the shell, live pages and the health check."""

from typing import Any, Final

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.backends.flows import pages
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.backends.server_commands import lack_of
from dref_django.core.commands import Append, Read, Scan
from dref_django.core.names import grouped

from .log import Log, declared_logs, known_log, undeclared
from .pages import PAGE_SIZE, REGISTER, open_name

PROBE: Final = grouped("probe", "dref.health")
"""The entry on which the health check tries an Append. It never has a value, so the Append changes nothing."""


def log_for(name: str, using: str = conf.DEFAULT_ALIAS) -> Log[Any]:
    """Returns the log that is declared as `name`, or else an untyped log that uses the stored retention limits."""
    return known_log(name, using) or undeclared(name, using)


def declaring_alias(name: str) -> str | None:
    """Returns the alias of the first backend on which this process declares the log `name`, or None."""
    return next((alias for alias in conf.aliases() if known_log(name, alias)), None)


def is_stored(name: str, using: str = conf.DEFAULT_ALIAS) -> bool:
    return backends.get_backend(using).execute([Read(open_name(name))])[0].data is not None


def stored_names(prefix: str = "", using: str = conf.DEFAULT_ALIAS) -> list[str]:
    """Returns the sorted names of the stored logs. It reads one row per log, and none of the logs' pages."""
    found = pages(backends.get_backend(using), Scan(REGISTER + prefix, limit=1000))
    return [row.name.removeprefix(REGISTER) for rows in found for row in rows]


def names(prefix: str = "", using: str = conf.DEFAULT_ALIAS) -> list[str]:
    """Returns the sorted names of all declared or stored logs that begin with `prefix`."""
    return sorted({*stored_names(prefix, using), *(name for name in declared_logs(using) if name.startswith(prefix))})


def why_unsupported(backend: backends.Backend, timeout: float) -> tuple[str, ...]:
    """Returns a warning if `backend` does not support appending events although logs are declared on it; else `()`."""
    if not declared_logs(backend.params.alias):
        return ()
    error = lack_of(backend, Append(PROBE, b"probe", PAGE_SIZE, new_idempotency_key()), timeout)
    return () if error is None else (f"events cannot be appended to logs: {error}",)
