"""Claims the rows of a fenced write. `fenced_models.py` states the rule."""

from __future__ import annotations

from typing import Any, Final, TypeVar, cast

from django.core.exceptions import EmptyResultSet
from django.db import connections, models
from django.db.models.deletion import Collector

from dref_django.exceptions import LockLost

Rows = TypeVar("Rows", bound="models.QuerySet[Any]")

MOST_KEYS: Final = 1000
"""How many keys we put into one statement. A database limits its size, its depth and the number of its parameters."""


def claim(rows: models.QuerySet[Any], token: int) -> int:
    """Locks rows, sets their fencing token, and returns their number. Raises `LockLost` if a row's token is higher.

    `rows` must select from the token's own table, without joins. Call it inside a transaction.
    """
    rows = rows.order_by()
    claimed = models.QuerySet.update(rows.filter(fence_token__lte=token), fence_token=token)
    newer = rows.filter(fence_token__gt=token)
    if connections[rows.db].vendor == "mysql":
        # Under REPEATABLE READ, a SELECT would search an old snapshot.
        is_lost = models.QuerySet.update(newer, fence_token=models.F("fence_token")) > 0
    else:
        is_lost = newer.exists()
    if is_lost:
        raise LockLost(
            f"A row of {rows.model._meta.label} was changed under a newer token than {token}: the lock has passed to "
            "another holder. Nothing was changed."
        )
    return claimed


def claim_queryset(rows: Rows, token: int, *, deletes: bool) -> Rows:
    """Claims the rows that a queryset is about to update or delete, and returns a queryset of the claimed rows."""
    if _is_one_statement(rows, deletes=deletes):
        claim(rows, token)
    else:
        rows = _claim_by_key(rows, token)
    return rows.filter(fence_token=token)


def row_of(instance: models.Model, alias: str) -> models.QuerySet[Any]:
    """Selects an instance's row in the token's table, even if a manager hides it or its child row is missing."""
    table = token_table(type(instance))
    key = getattr(instance, table._meta.pk.attname)
    if key is None and (link := instance._meta.get_ancestor_link(table)):
        key = getattr(instance, link.attname)
    return models.QuerySet(table, using=alias).filter(pk=key)


def token_table(model: type[models.Model]) -> type[models.Model]:
    """Returns the concrete model whose table has the column `fence_token`: that of `model`, or of a parent."""
    return cast("type[models.Model]", model._meta.get_field("fence_token").model._meta.concrete_model)


def _is_one_statement(rows: models.QuerySet[Any], *, deletes: bool) -> bool:
    """Whether Django writes these rows in one statement that compares their tokens. Otherwise it selects them first."""
    if rows.model._meta.concrete_model is not token_table(rows.model) or rows.query.count_active_tables() > 1:
        return False
    if not deletes:
        return True
    if not Collector(rows.db).can_fast_delete(rows):
        return False
    # On MySQL, Django moves the whole filter into a subquery if it reads the table from which it deletes.
    return connections[rows.db].features.update_can_self_select or not _has_subquery(rows)


def _claim_by_key(rows: Rows, token: int) -> Rows:
    """Claims the rows that the filter matches now, and limits the queryset to their keys if one statement can."""
    table = token_table(rows.model)
    key_name = table._meta.pk.name  # a child may have another primary key
    every_row: models.QuerySet[Any] = models.QuerySet(table, using=rows.db)
    matching = every_row.filter(pk__in=rows.order_by().values(key_name))
    vendor = connections[rows.db].vendor
    # SQLite needs no keys, because it has one writer at a time. After a SELECT, it wouldn't even wait for its turn.
    if vendor != "sqlite":
        keys = _fetch_keys(matching, limit=MOST_KEYS + 1)
        if len(keys) <= MOST_KEYS:
            claim(every_row.filter(pk__in=keys), token)
            return rows.filter(**{f"{key_name}__in": keys})
    # With too many keys, the write is limited only by the token. Split, one part could change what the next matches.
    if vendor == "mysql":  # it can't update a table by a subquery of that table
        keys = _fetch_keys(matching)
        for start in range(0, len(keys), MOST_KEYS):
            claim(every_row.filter(pk__in=keys[start : start + MOST_KEYS]), token)
    else:
        claim(matching, token)
    return rows


def _fetch_keys(rows: models.QuerySet[Any], limit: int | None = None) -> list[Any]:
    """Returns the rows' primary keys. It bypasses query caches, whose result may be stale."""
    selected = rows.order_by().values_list("pk")[:limit]
    compiler = selected.query.get_compiler(rows.db)
    try:
        sql, parameters = compiler.as_sql()
    except EmptyResultSet:
        return []
    with connections[rows.db].cursor() as cursor:
        cursor.execute(sql, parameters)
        fetched = cursor.fetchall()
    return [key for (key,) in compiler.results_iter([fetched])]


def _has_subquery(rows: models.QuerySet[Any]) -> bool:
    try:
        sql, _ = rows.order_by().values("pk").query.get_compiler(rows.db).as_sql()
    except EmptyResultSet:
        return False
    return "(SELECT " in sql
