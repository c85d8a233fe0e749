"""Isolates the refs and locks of a project's tests from each other, as Django does with the database.

While tests run, `backends.settings` replaces the configured servers by memory (see DREF_TEST_BACKEND). Here each test
gets a copy of that memory: it finds what its class has set up, and leaves nothing behind. The postgres back end stays,
on Django's test database. There the logs are set back after each test, or consumers would get earlier tests' events.
"""

from __future__ import annotations

import functools
import os
import sys
import unittest
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from django.conf import ENVIRONMENT_VARIABLE, settings
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.creation import TEST_DATABASE_PREFIX
from django.test import SimpleTestCase

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.backends.memory import MemoryBackend
from dref_django.backends.recipes import new_idempotency_key, pages
from dref_django.core.arguments import bare
from dref_django.core.commands import Delete, Row, Scan, Write
from dref_django.core.names import LOGS
from dref_django.exceptions import DRefError

_is_installed = False


@contextmanager
def rolled_back() -> Iterator[None]:
    """Undoes the block's changes to memory back ends, and to the logs in a test database, when it ends."""
    has_settings = settings.configured or os.environ.get(ENVIRONMENT_VARIABLE)
    if not has_settings or not conf.is_replaced_in_tests():
        yield
        return
    before = {alias: backend for alias, backend in backends.in_use() if isinstance(backend, MemoryBackend)}
    for alias, outer in before.items():
        backends.install(alias, outer.copy())
    logs = {alias: _log_entries(backend) for alias, backend in _with_logs_in_test_database()}
    try:
        yield
    finally:
        for alias, backend in _with_logs_in_test_database():
            _set_logs_back(backend, logs.get(alias, {}))
        for alias, backend in backends.in_use():
            if isinstance(backend, MemoryBackend):
                backends.install(alias, before.get(alias))
                backend.close()


def _with_logs_in_test_database() -> Iterator[tuple[str, backends.Backend]]:
    """Without tests that need a database, Django sets up no test database. The site's own must not be set back."""
    logs = sys.modules.get("dref_django.logs.log")
    for alias, backend in backends.in_use():
        if backend.supports_join and logs is not None and logs.declared_logs(alias):
            database = connections[bare(backend.params.options.get("DATABASE_ALIAS", DEFAULT_DB_ALIAS))].settings_dict
            if str(database["NAME"]).startswith(database["TEST"]["NAME"] or TEST_DATABASE_PREFIX):
                yield alias, backend


def _log_entries(backend: backends.Backend) -> dict[str, Row]:
    with suppress(DRefError):  # the tables may be missing; a test that needs them says so
        return {row.name: row for rows in pages(backend, Scan(LOGS, limit=1000, values=True)) for row in rows}
    return {}


def _set_logs_back(backend: backends.Backend, before: dict[str, Row]) -> None:
    now = _log_entries(backend)
    for name in now.keys() - before.keys():
        backend.execute([Delete(name, op=new_idempotency_key())])
    for name, row in before.items():
        if row.data is not None and (name not in now or now[name].data != row.data):
            backend.execute([Write(name, row.data, None, row.left, new_idempotency_key())])


def isolate_test_cases() -> None:
    """Makes Django's test cases roll back refs after each test, and the class's set-up after its last test."""
    global _is_installed
    if _is_installed:
        return
    _is_installed = True
    call, set_up_class = SimpleTestCase.__call__, SimpleTestCase.setUpClass.__func__  # type: ignore[attr-defined]

    @functools.wraps(call)
    def isolated_call(self: SimpleTestCase, result: unittest.TestResult | None = None) -> None:
        with rolled_back():
            call(self, result)

    @functools.wraps(set_up_class)
    def isolated_set_up_class(cls: type[SimpleTestCase]) -> None:
        cls.enterClassContext(rolled_back())
        set_up_class(cls)

    patched: Any = SimpleTestCase
    patched.__call__ = isolated_call
    patched.setUpClass = classmethod(isolated_set_up_class)
