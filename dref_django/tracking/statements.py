"""Sees the statements with which Django's ORM changes the rows of tracked models.

Signals do not suffice: `update()`, the bulk methods, `SET_NULL` and `customer.orders.add()` send none, and a receiver
of `post_delete` makes Django load every row that it deletes. All of these end in one of three SQL compilers, so those
are wrapped, from the first call of `track()` on.
"""

from __future__ import annotations

from functools import cache, lru_cache, wraps
from typing import Any, Final

from django.db.models import Model
from django.db.models.base import ModelBase
from django.db.models.sql import compiler
from django.db.models.sql.constants import NO_RESULTS

from dref_django.backends import settings as conf
from dref_django.refs.counter import Counter

from .commits import announce_at_commit

MODELS: Final = 4096
"""Models whose counters are remembered. Migrations make new classes without end."""

_tracked: dict[tuple[type[Model], str, str], Counter] = {}
"""By model, name and alias of the back end."""


def track(model: type[Model], *, name: str | None = None, using: str = conf.DEFAULT_ALIAS) -> Counter:
    """Returns a counter that rises by one after each commit that changed rows of the model.

    ::

        orders_changed = track(Order)     # in refs.py, so that every process knows it

    It sees what the ORM writes, in any database: saves, deletions and their cascades, bulk operations, many-to-many
    relations, and changes through a proxy, a child model or a parent. It does not see raw SQL, triggers or migrations.
    A back end that is away fails no query; the counter rises when it is back.

    - `name`: of the counter; the default is "shop.order.changes". Models that are given one name share the counter.
    - `using`: the alias in `DREF_BACKENDS`.
    """
    if not isinstance(model, ModelBase):
        raise TypeError(f"track() takes a model class, not {model!r}")
    if model._meta.abstract:
        raise TypeError(f"track(): {model.__name__} is abstract and has no rows. Track each model that inherits it.")
    counter = Counter(f"{model._meta.label_lower}.changes" if name is None else name, using=using)
    counter = _tracked.setdefault((model, counter.name, using), counter)
    _install()
    return counter


@lru_cache(MODELS)
def _counters_of(written: type[Model], generation: int) -> frozenset[Counter]:
    """`generation` rises with each tracked model, which makes the remembered answers obsolete."""
    return frozenset(counter for (model, *_), counter in _tracked.copy().items() if _concerns(written, model))


def _concerns(written: Any, tracked: Any) -> bool:
    """Whether the table of `written` holds a part of the rows of `tracked`, or of their many-to-many relations."""
    written, tracked = written._meta.concrete_model, tracked._meta.concrete_model
    if issubclass(written, tracked) or issubclass(tracked, written):
        return True
    fields = [field for field in tracked._meta.get_fields(include_hidden=True) if field.many_to_many]
    links = [getattr(field, "through", None) or getattr(field.remote_field, "through", None) for field in fields]
    return any(isinstance(link, type) and issubclass(link, written) for link in links)


@cache
def _install() -> None:
    _wrap(compiler.SQLInsertCompiler, "execute_sql", tells_rows=False)
    _wrap(compiler.SQLUpdateCompiler, "execute_sql", tells_rows=True)
    _wrap(compiler.SQLDeleteCompiler, "execute_sql", tells_rows=True)
    if hasattr(compiler.SQLUpdateCompiler, "execute_returning_sql"):  # since Django 6.0
        _wrap(compiler.SQLUpdateCompiler, "execute_returning_sql", tells_rows=True)


def _wrap(kind: type, method: str, *, tells_rows: bool) -> None:
    """`tells_rows`: the method returns the changed rows or their number, unless it is asked for no results."""
    execute = getattr(kind, method)

    @wraps(execute)
    def wrapper(self: Any, *args: Any, **kwargs: Any) -> Any:
        result = execute(self, *args, **kwargs)
        counters = _counters_of(self.query.model, len(_tracked))
        if counters and (not tells_rows or result or NO_RESULTS in args) and "_dref_seen" not in vars(self):
            self._dref_seen = True  # one wrapped method may call another
            for counter in counters:
                announce_at_commit(counter, self.connection)
        return result

    setattr(kind, method, wrapper)
