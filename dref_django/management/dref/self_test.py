"""The self-test that `manage.py dref doctor` runs after the system checks. It leaves nothing behind."""

import os
import secrets
import time
from collections.abc import Iterator
from typing import Final

from django.conf import settings
from django.core.checks import CheckMessage, Error, Info, Warning  # noqa: A004 (Django's own names)

from dref_django import backends
from dref_django.backends import Backend
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core.commands import Acquire, Delete, Inspect, Release, Write
from dref_django.core.names import grouped
from dref_django.exceptions import DRefError, Unavailable
from dref_django.streams.stream import Stream

GROUP: Final = "dref.doctor"
MEMORY_IN_MANY: Final = "dref.W070"  # docs: the backend is memory, and `WEB_CONCURRENCY` is above 1
MEMORY_IN_ONE: Final = "dref.I070"  # docs: the backend is memory, and `DEBUG` is off
CLOCK_SKEW: Final = "dref.W071"  # docs: the server's clock and this host's differ by more than a second
# docs: no change notification arrived: check for a pooler in transaction mode or a missing permission
NO_NOTIFICATION: Final = "dref.E072"
SLOW: Final = "dref.W073"  # docs: a round trip to the server took longer than 0.1 s
FAILED: Final = "dref.E074"  # docs: taking a test lock or writing a test value failed
MOST_SKEW: Final = 1.0
"""Seconds by which the clocks of this host and of the server may differ."""
SLOW_AFTER: Final = 0.1
"""Seconds above which a round trip to the server counts as slow."""
NOTICE_TIMEOUT: Final = 5.0
"""Seconds to wait for the notification of a change."""
TTL: Final = 10_000_000
"""Microseconds after which the probes' data expires, even if this process is killed."""


def examine(alias: str) -> Iterator[CheckMessage]:
    """Tries a lease, a write and a notification on a backend, and yields problems. A memory backend is not tested."""
    backend = backends.get_backend(alias)
    where = backend.params.setting
    if backend.is_process_local:
        yield from _memory(where)
        return
    try:
        yield from _clock(backend, where)
        yield from _listener(alias, backend, where)
    except DRefError as error:
        message = str(error) if where in str(error) else f"{where}: {error}"
        names_its_cause = isinstance(error, Unavailable)
        hint = None if names_its_cause else "Check the configured user's permissions."
        yield Error(message, hint=hint, id=FAILED)


def _memory(where: str) -> Iterator[CheckMessage]:
    if os.environ.get("WEB_CONCURRENCY", "1") not in ("", "1"):
        yield Warning(
            f"{where} is memory, and WEB_CONCURRENCY is set to {os.environ['WEB_CONCURRENCY']} processes: they do not "
            "share refs or locks.",
            hint='Set DREF_BACKEND to "redis", "postgres" or "raft", or serve with one process.',
            id=MEMORY_IN_MANY,
        )
    elif not settings.DEBUG:
        yield Info(
            f"{where} is memory: this process cannot see the refs and locks of the web server's process.",
            hint="Fine for a single process that needs no management commands.",
            id=MEMORY_IN_ONE,
        )


def _clock(backend: Backend, where: str) -> Iterator[CheckMessage]:
    """Measures clock skew: the server's timestamp of a lease should lie between our request and its reply."""
    lease = f"lock:{GROUP}.{secrets.token_hex(8)}"
    owner = f"{backend.node_id()}/doctor"
    before, started = time.time(), time.monotonic()
    try:
        backend.execute([Acquire(lease, owner, TTL)])
        after = time.time()
        took = time.monotonic() - started
        (inspected,) = backend.execute([Inspect(lease)])
    finally:
        backend.execute([Release(lease, owner)])
    if inspected.lease is not None:
        server = inspected.lease.since / 1e6
        skew = server - min(max(before, server), after)
        if abs(skew) > MOST_SKEW:
            yield Warning(
                f"{where}: the server's clock is {abs(skew):.1f} s {'ahead of' if skew > 0 else 'behind'} this host's.",
                hint="Synchronize both clocks with NTP. Leases do not depend on it; times on pages and in logs do.",
                id=CLOCK_SKEW,
            )
    if took > SLOW_AFTER:
        message = f"{where}: taking a lock took {took * 1000:.0f} ms."
        yield Warning(
            message, hint="The server may be distant or busy. The time includes opening the connection.", id=SLOW
        )


def _listener(alias: str, backend: Backend, where: str) -> Iterator[CheckMessage]:
    """Writes a test entry, and yields an error if no notification arrives.

    `_clock` has already tested writing, so a failure here means that listening fails.
    """
    name, mark = grouped(secrets.token_hex(8), GROUP), secrets.randbits(50)
    trouble = ""
    try:
        with Stream(alias, lambda _, data: data, name=name, timeout=NOTICE_TIMEOUT) as stream:
            backend.execute([Write(name, mark, ttl=TTL, op=new_idempotency_key())])
            try:
                received = any(change.value == mark for change in stream if not change.deleted or change.version)
            finally:
                backend.execute([Delete(name, op=new_idempotency_key())])
    except Unavailable as error:
        received, trouble = False, f" {error}"
    if not received:
        yield Error(
            f"{where}: no notification of a test change arrived within {NOTICE_TIMEOUT:g} s.{trouble}",
            hint=(
                "A pooler in transaction mode does not support LISTEN: set OPTIONS['LISTEN_DSN']. "
                "On Redis, check that the user may SUBSCRIBE to the channels."
            ),
            id=NO_NOTIFICATION,
        )
