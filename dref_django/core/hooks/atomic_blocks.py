"""Tells which `atomic()` blocks are open, apart from those of a `TestCase`."""

from collections.abc import Iterator
from typing import Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper


def own_connections() -> list[BaseDatabaseWrapper]:
    """Returns `connections.all(initialized_only=True)` in half of its time. Each `with lock` block needs it twice."""
    made = connections._connections  # type: ignore[attr-defined]
    return [each for alias in connections.settings if (each := getattr(made, alias, None)) is not None]


def open_transactions() -> list[BaseDatabaseWrapper]:
    """Returns this thread's connections that are inside `atomic()`, unless a `TestCase` began their transaction."""
    return [each for each in own_connections() if each.in_atomic_block and not belongs_to_test(each)]


def never_commits(connection: BaseDatabaseWrapper) -> bool:
    """Whether the caller runs in a `TestCase`'s transaction, and outside any `atomic()` block of the tested code.

    The `atomic()` blocks of `save()` and `delete()` make no savepoint, so they do not count.
    """
    if not belongs_to_test(connection):
        return False
    blocks: list[Any] = connection.atomic_blocks
    return not any(block.savepoint and not _is_test_block(block) for block in blocks)


def newest_first(connection: BaseDatabaseWrapper) -> Iterator[object]:
    """Returns the pending commit hooks, newest first.

    In a `TestCase`, it returns only those added inside an `atomic()` block that the tested code still has open.
    """
    hooks: list[Any] = connection.run_on_commit
    if not belongs_to_test(connection):
        return (callback for _, callback, _ in reversed(hooks))
    # The outermost block has no savepoint.
    blocks = zip(connection.atomic_blocks[1:], connection.savepoint_ids, strict=False)
    still_open = {savepoint for block, savepoint in blocks if savepoint and not _is_test_block(block)}
    return (callback for savepoints, callback, _ in reversed(hooks) if still_open & savepoints)


def belongs_to_test(connection: BaseDatabaseWrapper) -> bool:
    """Whether a `TestCase` has begun the connection's transaction."""
    blocks = connection.atomic_blocks
    return bool(blocks) and _is_test_block(blocks[0])


def _is_test_block(block: object) -> bool:
    return bool(getattr(block, "_from_testcase", False))
