"""Isolates the refs and locks of a project's tests from each other, as Django does with the database.

While tests run, `backends.settings` replaces the configured servers by memory (see DREF_TEST_BACKEND). Here each test
gets a copy of that memory: it finds what its class has set up, and leaves nothing behind.
"""

from __future__ import annotations

import functools
import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.test import SimpleTestCase

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.backends.memory import MemoryBackend

_is_installed = False


@contextmanager
def rolled_back() -> Iterator[None]:
    """Undoes the block's changes to memory back ends when it ends."""
    if not conf.is_replaced_in_tests():
        yield
        return
    before = {alias: backend for alias, backend in backends.in_use() if isinstance(backend, MemoryBackend)}
    for alias, outer in before.items():
        backends.install(alias, outer.copy())
    try:
        yield
    finally:
        for alias, backend in backends.in_use():
            if isinstance(backend, MemoryBackend):
                backends.install(alias, before.get(alias))
                backend.close()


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
