"""Makes the missing tables and functions of the PostgreSQL back end at the end of `migrate`.

They are no models, so Django does not make them in a test database without migrations; and it does not run a recorded
migration again. This module does not import the back end, because it must work without psycopg 3.
"""

from __future__ import annotations

import logging
import sys
from pathlib import Path
from typing import Final, TextIO

from django.db import ProgrammingError, router, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations.loader import MigrationLoader

from ._scripts import in_place

logger: Final = logging.getLogger("dref_django")

APP: Final = "dref_django"
MISSING: Final = [
    (Path(__file__).parents[1] / "backends" / "postgres" / name).read_text(encoding="utf-8")
    for name in ("missing.sql", "missing_later.sql")
]


def complete(connection: BaseDatabaseWrapper, verbosity: int, stdout: TextIO | None) -> None:
    """Changes nothing if the database is complete, or is not meant to have this release's tables."""
    if not router.allow_migrate(connection.alias, APP):
        return
    try:
        with transaction.atomic(connection.alias), connection.cursor() as cursor:
            missing = _missing(connection)
            if not missing or not _is_migrated(connection):
                return
            cursor.execute(in_place())
            made = sorted(missing - _missing(connection))
    except ProgrammingError as error:  # a project on another back end may have faked our migrations for lack of rights
        logger.warning("the tables of dref_django in DATABASES[%r] could not be completed: %s", connection.alias, error)
        return
    if made and verbosity:
        (stdout or sys.stdout).write(f"dref_django made what the database lacked: {', '.join(made)}.\n")


def _missing(connection: BaseDatabaseWrapper) -> set[str]:
    with connection.cursor() as cursor:
        missing: set[str] = set()
        for query in MISSING:
            cursor.execute(query)
            missing.update(cursor.fetchone()[0])
        if missing:
            return missing
        cursor.execute("SELECT 1 FROM dref_meta WHERE key = 'layout'")
        return set() if cursor.fetchone() else {"the rows of dref_meta"}


def _is_migrated(connection: BaseDatabaseWrapper) -> bool:
    """Whether migrations are off, or exactly ours are applied: not after `migrate ... zero` or a later release."""
    if MigrationLoader.migrations_module(APP)[0] is None:
        return True
    loader = MigrationLoader(connection)
    return all(app != APP for app, _ in loader.applied_migrations.keys() ^ loader.disk_migrations.keys())
