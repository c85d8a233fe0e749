"""Takes part in Django's INSERTs of rows that have ref fields.

Signals do not suffice. `bulk_create` sends none, whatever the manager. `post_save` comes when other processes may
already count on the row, and does not say which tables of a child model got a new row. So such a model gets a
`_do_insert` of its own. `bulk_create` is wrapped for all querysets, as a manager may return any; for a model without
ref fields it does what it did.
"""

from __future__ import annotations

import inspect
import weakref
from collections.abc import Callable
from functools import cache, wraps
from typing import Any, Final

from django.db import connections, models, transaction

from dref_django.core.hooks.transaction_end import open_transactions
from dref_django.fields import row_state
from dref_django.fields.row_state import Staged

from . import saving
from .reused_keys import NewRows, own_fields
from .upserts import Upsert, has_key

_installed: Final[weakref.WeakSet[type[models.Model]]] = weakref.WeakSet()


def install(model: Any) -> None:
    """Called for each ref field of the model."""
    _wrap_bulk_create()
    if model not in _installed:
        _installed.add(model)
        model._do_insert = _inserting(model)


@cache
def _wrap_bulk_create() -> None:
    queryset: Any = models.QuerySet
    queryset.bulk_create = _creating(queryset.bulk_create)


def _may_roll_back(alias: str) -> bool:
    return connections[alias] in open_transactions()


def _inserting(model: Any) -> Callable[..., Any]:
    own = vars(model).get("_do_insert")

    def do_insert(self: Any, *args: Any, **kwargs: Any) -> Any:
        if own is not None:
            return own(self, *args, **kwargs)
        return super(model, self)._do_insert(*args, **kwargs)

    def wrapper(
        self: Any, manager: Any, using: str, fields: Any, returning_fields: Any, raw: bool, *args: Any, **kwargs: Any
    ) -> Any:
        if manager.model is not model or not own_fields(model):  # the table of a parent or child is left to that class
            return do_insert(self, manager, using, fields, returning_fields, raw, *args, **kwargs)
        may_roll_back = _may_roll_back(using)
        is_given = self._is_pk_set(model._meta)
        with transaction.atomic(using, savepoint=False):
            results = do_insert(self, manager, using, fields, returning_fields, raw, *args, **kwargs)
            returned = dict(zip(returning_fields, results[0], strict=False)) if results else {}
            key = [
                returned[part] if part in returned else getattr(self, part.attname) for part in model._meta.pk_fields
            ]
            rows = {key[0] if len(key) == 1 else tuple(key): self}
            NewRows(model, using, rows, may_roll_back, given=rows if is_given else (), is_fixture=raw).clear()
        return results

    return wrapper


def _creating(bulk_create: Callable[..., Any]) -> Callable[..., Any]:
    _, _, *positional = inspect.signature(bulk_create).parameters

    @wraps(bulk_create)
    def wrapper(self: Any, objs: Any, *args: Any, **kwargs: Any) -> Any:
        if not own_fields(self.model) or not (objs := list(objs)):
            return bulk_create(self, objs, *args, **kwargs)
        options = dict(zip(positional, args, strict=False), **kwargs)
        self._for_write = True
        alias = self.db
        may_roll_back = _may_roll_back(alias)
        upsert = None
        if options.get("ignore_conflicts") or options.get("update_conflicts"):
            upsert = Upsert(self.model, alias, objs, options)
        with transaction.atomic(alias, savepoint=False):
            if upsert is None:
                given = {row.pk for row in objs if has_key(row)}
                made = bulk_create(self, objs, **options)
                rows = {row.pk: row for row in objs if has_key(row)}
                NewRows(self.model, alias, rows, may_roll_back, given=given).clear()
            else:
                upsert.begin()
                made = bulk_create(self, objs, **upsert.options)
                upsert.finish(may_roll_back)
            for row in objs:
                if not has_key(row) and row_state.notes(row, Staged):
                    raise ValueError(
                        "this database does not return the primary keys of rows that bulk_create makes, so their refs "
                        "have no names. Save the rows one by one, or assign the values afterwards."
                    )
                saving.write_staged(row, alias)
        return made

    return wrapper
