"""Logs a warning if a process changes a ref and then queries its mirrored column, while no flusher updates it."""

import asyncio
import contextvars
import logging
from contextlib import suppress
from typing import Final

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.backends.flows import is_in_loop
from dref_django.core.commands import Inspect
from dref_django.core.errors.caught_errors import raise_if_fatal
from dref_django.core.errors.time_limits import raise_if_time_limit

from .columns import Columns

logger = logging.getLogger("dref_django")

TIMEOUT: Final = 0.25
"""The timeout of this check's backend reads, in seconds. A process checks each field once, so only one query waits."""


def check_query(columns: Columns) -> None:
    """Warns if a query uses a mirrored column that may lack this process's changes, because no flusher runs.

    It checks once per field. It does not check in tests, in a web process, or after `start_mirrors` or `stop_mirrors`.
    """
    if not columns.is_changed or columns.is_checked or conf.is_test_run():
        return
    from . import flusher, standby  # only now, because projects without a mirror load this module too

    if standby.has_served() or flusher.is_left_to_project():
        columns.is_checked = True
        return
    if backends.get_backend(columns.field.ref_using).is_joined():
        return  # a read that times out would break the caller's transaction
    columns.is_checked = True
    if not is_in_loop():
        _warn_unless_flushed(columns)
        return
    # Async code builds its querysets on the event loop, which must not wait.
    with suppress(RuntimeError):  # no thread can be started
        asyncio.get_running_loop().run_in_executor(None, contextvars.copy_context().run, _warn_unless_flushed, columns)


def _warn_unless_flushed(columns: Columns) -> None:
    try:
        is_flushed = _is_flushed(columns)
    except Exception as error:  # also from the project's DREF_FIELD_NAMESPACE. The query itself needs no backend.
        raise_if_fatal(error)
        raise_if_time_limit(error)
        logger.debug("dref: cannot tell whether the column of %s is updated", columns.field, exc_info=True)
        return
    if not is_flushed:
        logger.warning(
            "dref: a query uses the mirrored column of %s, which may lack the changes that this process has made. "
            "The column is only updated while a web process or `manage.py dref mirror` runs, and neither does. Run "
            'call_command("dref", "mirror", "--once") before the query, or use a normal column.',
            columns.field,
        )


def _is_flushed(columns: Columns) -> bool:
    """Whether a flusher seems to run for these columns: it holds its lock, or has recently stored its progress."""
    # The lock alone does not tell: it is free while the flusher's process restarts.
    from dref_django.locks.inspection import lock_info_of

    from .flusher import mirrored_tables
    from .report import read_reports

    backend = backends.get_backend(columns.field.ref_using)
    tables = [(each, alias) for each, alias in mirrored_tables(columns.field.ref_using) if each is columns]
    reports = read_reports(backend, tables, TIMEOUT).values()
    if not reports or any(report.is_recent for report in reports):
        return True
    for lock in {report.lock for report in reports if report.lock}:
        (reply,) = backend.execute([Inspect(f"lock:{lock}")], timeout=TIMEOUT)
        if reply.lease is not None and lock_info_of(reply.lease).held:
            return True
    return False
