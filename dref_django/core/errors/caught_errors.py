"""Keeps an error that we catch from silently costing the caller's database transaction.

Nobody else would tell the caller. `atomic()` raises nothing when it rolls back a block that is marked with
`needs_rollback`. PostgreSQL answers the COMMIT of an aborted transaction with a rollback. MySQL and SQLite roll back at
once, for example after a deadlock or with a full disk, and then commit the statements that follow. A lost connection
alone needs no care, because the COMMIT raises.

So a handler that can run in the caller's transaction begins with `raise_if_fatal`, even if its query has a `savepoint`.
Like Django's `save()`, we note the error that has broken a transaction in the connection's `rollback_exc`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from django.conf import settings
from django.db import Error, connections, transaction

from dref_django.core.hooks.atomic_blocks import never_commits

ABORTED: Final = 3
"""The `transaction_status` after a failed statement, in psycopg 2 and 3."""
ALREADY_ABORTED: Final = "25P02"
"""The SQLSTATE with which PostgreSQL rejects a statement in an aborted transaction."""
MYSQL_ROLLBACKS: Final = (1020, 1206, 1213)
"""The errors after which InnoDB has rolled back everything: a snapshot conflict, a full lock table and a deadlock."""
MYSQL_LOCK_TIMEOUT: Final = 1205


def raise_if_fatal(error: Exception) -> None:
    """Raises a caught `error` if it has broken a transaction of this thread, but not if that was broken before.

    It recognises the failure of a query, of `save()` and of a joined command. Other code needs `noting_breaks`.
    """
    causes = [error, *_causes(error)]
    for connection in _transactions():
        is_suspect = connection.rollback_exc in causes or _may_come_from(connection, error)
        if is_suspect and _note_break(connection, error):
            raise error


@contextmanager
def noting_breaks() -> Iterator[None]:
    """Lets `raise_if_fatal` recognise any exception with which the block breaks a transaction.

    Put it around the project's code: an `atomic()` block there can set `needs_rollback` without saying why.
    """
    transactions = _transactions()
    broken = {connection: connection.rollback_exc for connection in transactions if _is_broken(connection)}
    try:
        yield
    except Exception as error:
        for connection in transactions:
            if connection in broken:
                connection.rollback_exc = broken[connection]  # a rejected `save()` has put its own error there
            else:
                _note_break(connection, error)
        raise


@contextmanager
def savepoint(alias: str) -> Iterator[None]:
    """Keeps a failed query in the block from breaking the caller's transaction, as far as a savepoint can."""
    if _is_in_transaction(connections[alias]):
        with noting_breaks(), transaction.atomic(alias):
            yield
    else:
        yield


# --- connections ----------------------------------------------------------------------------------------------------


def _transactions() -> list[Any]:
    if not settings.configured:
        return []
    return [connection for connection in connections.all(initialized_only=True) if _is_in_transaction(connection)]


def _is_in_transaction(connection: Any) -> bool:
    """Whether the connection is in `atomic()` or has autocommit off. A `TestCase`'s own transaction does not count."""
    return connection.connection is not None and not connection.autocommit and not never_commits(connection)


def _note_break(connection: Any, error: Exception) -> bool:
    """Returns whether the connection's transaction is broken. If so, it notes `error` as the reason."""
    if not _is_broken(connection) and not _has_mysql_rolled_back(connection, error):
        return False
    connection.rollback_exc = error
    # Django may still swallow the error, as in `{% if a and b %}`. The rest of the block must not commit alone then.
    if connection.in_atomic_block and connection.vendor in ("mysql", "sqlite"):
        connection.needs_rollback = True
    return True


def _is_broken(connection: Any) -> bool:
    """Whether Django or the driver knows that the connection's transaction can no longer commit."""
    if connection.needs_rollback:
        return True
    driver = getattr(connection.connection, "driver_connection", connection.connection)  # inside a pool's proxy
    if connection.vendor == "sqlite":
        return not getattr(driver, "in_transaction", True)
    info = getattr(driver, "info", None)
    return getattr(info, "transaction_status", None) == ABORTED


def _has_mysql_rolled_back(connection: Any, error: Exception) -> bool:
    """Whether MySQL has ended the connection's transaction with `error`. Only the error's number shows that."""
    failure = _failed_query(error)
    if connection.vendor != "mysql" or failure is None or not failure.args:
        return False
    if failure.args[0] != MYSQL_LOCK_TIMEOUT:
        return failure.args[0] in MYSQL_ROLLBACKS
    with connection.cursor() as cursor:
        cursor.execute("SELECT @@innodb_rollback_on_timeout")
        return bool(cursor.fetchone()[0])


# --- errors ---------------------------------------------------------------------------------------------------------


def _may_come_from(connection: Any, error: Exception) -> bool:
    """Whether `error` may come from a query on this connection, at a time when its transaction was usable.

    An error does not name its database, so that of another one counts too.
    """
    if _failed_query(error) is None or connection.needs_rollback:  # a query does not set that, so it was set before
        return False
    # With autocommit off, SQLite has no transaction until the first write.
    return bool(connection.vendor != "sqlite" or connection.in_atomic_block)


def _failed_query(error: Exception) -> Error | None:
    """Returns the first of Django's database errors among `error` and its causes, or None."""
    return next((cause for cause in _causes(error) if isinstance(cause, Error)), None)


def _causes(error: BaseException | None) -> list[BaseException]:
    """Returns `error` and its causes, up to one which only says that a transaction was already broken."""
    causes: list[BaseException] = []
    while error is not None and error not in causes:  # `raise error from error` makes a cycle
        codes = [getattr(error.__cause__, name, None) for name in ("sqlstate", "pgcode")]  # psycopg 3 and 2
        if ALREADY_ABORTED in codes or isinstance(error, transaction.TransactionManagementError):
            break
        causes.append(error)
        error = error.__cause__
    return causes
