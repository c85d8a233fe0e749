"""Lists the logs that have consumers, so that health finds those of a renamed log without a look at every log."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from dref_django import backends
from dref_django.backends.recipes import new_idempotency_key, pages
from dref_django.core.commands import ABSENT, Delete, Scan, Write
from dref_django.core.names import LOGS, grouped
from dref_django.exceptions import OutcomeUnknown, Unavailable
from dref_django.logs.log import Log

PREFIX: Final = grouped("", LOGS + "s.consumed")


def add(log: Log[Any]) -> None:
    """Each term of a consumer calls it. On a Redis Cluster the register has another node, which must not stop them."""
    with suppress(Unavailable, OutcomeUnknown):
        log._bind().backend.execute([Write(PREFIX + log.name, 1, ABSENT, None, new_idempotency_key())])


def remove(log: Log[Any]) -> None:
    log._bind().backend.execute([Delete(PREFIX + log.name, op=new_idempotency_key())])


def names(using: str) -> list[str]:
    found = pages(backends.get_backend(using), Scan(PREFIX, limit=1000))
    return [row.name.removeprefix(PREFIX) for rows in found for row in rows]
