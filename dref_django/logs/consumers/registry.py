"""Lists the logs that have consumers, so the health check finds a renamed log's consumers without reading all logs."""

from contextlib import suppress
from typing import Any, Final

from dref_django import backends
from dref_django.backends.flows import pages
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core.commands import ABSENT, Delete, Scan, Write
from dref_django.core.names import LOGS, grouped
from dref_django.exceptions import OutcomeUnknown, Unavailable
from dref_django.logs.log import Log

PREFIX: Final = grouped("", LOGS + "s.consumed")


def add(log: Log[Any]) -> None:
    """Adds `log` to the stored list of logs that have consumers. Called whenever a process claims a checkpoint.

    Outages are ignored: on a Redis Cluster the list may be on another node, which must not stop the consumer.
    """
    with suppress(Unavailable, OutcomeUnknown):
        log._bind().backend.execute([Write(PREFIX + log.name, 1, ABSENT, None, new_idempotency_key())])


def remove(log: Log[Any]) -> None:
    log._bind().backend.execute([Delete(PREFIX + log.name, op=new_idempotency_key())])


def names(using: str) -> list[str]:
    found = pages(backends.get_backend(using), Scan(PREFIX, limit=1000))
    return [row.name.removeprefix(PREFIX) for rows in found for row in rows]
