"""Looks up rows by primary keys that were read from the names of refs, and that the database may reject.

A view that passes a part of its URL to `at()` lets visitors choose such keys, like a string with a NUL character.
Which keys fail depends on the database, its encoding and its driver, so only a query can tell.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from django.core.exceptions import ValidationError
from django.db import DatabaseError, DataError, connections
from django.db.models import QuerySet

from dref_django.core.process.fork_delays import delaying_forks

_BAD_VALUE: Final = (DataError, ValidationError, ValueError, ArithmeticError)
_MYSQL_BAD_TEXT: Final = (1267, 1270, 1271, 3854, 3988)
"""MySQL's error numbers for a string that the column's character set cannot hold."""


def look_up[T](
    rows: QuerySet[Any], query: Callable[[list[Any]], Iterable[T]], keys: Iterable[Any]
) -> tuple[list[T], dict[Any, Exception]]:
    """Returns what `query(keys)` finds in `rows`, and the keys that make it fail, each with its error."""
    keys = list(keys)
    try:
        return list(query(keys)), {}
    except (*_BAD_VALUE, DatabaseError) as error:
        if not keys or not _blames_a_value(error) or not _is_readable(rows):
            raise
        if len(keys) == 1:
            return [], {keys[0]: error}
    middle = len(keys) // 2
    found, rejected = look_up(rows, query, keys[:middle])
    more_found, more_rejected = look_up(rows, query, keys[middle:])
    return found + more_found, rejected | more_rejected


def _is_readable(rows: QuerySet[Any]) -> bool:
    """Whether a query without keys works. It fails in an aborted transaction, or under a failing row-level policy."""
    try:
        with delaying_forks(connections[rows.db]):
            rows.exists()
    except DatabaseError:
        return False
    return True


def _blames_a_value(error: Exception) -> bool:
    if isinstance(error, _BAD_VALUE):
        return True
    is_infinite = "can not be used with MySQL" in str(error)  # its drivers refuse a float that is not finite
    return is_infinite or any(number in _MYSQL_BAD_TEXT for number in error.args[:1])
