"""Makes model instances remember what they have loaded or saved for some columns, through Django's signals."""

import hashlib
from collections.abc import Mapping
from functools import cache
from typing import Any, Final

from django.db.models import Model
from django.db.models.signals import post_init, post_save

from . import model_signals

_STATE: Final = "dref_stored"
"""The attribute of an instance's `_state` that maps each column's `attname` to its snapshot."""

_columns: Final[dict[type[Model], set[str]]] = {}


def remember(model: type[Model], name: str) -> None:
    """Makes the instances of a model, its proxies and its children remember the stored value of the field `name`."""
    if name in _columns.get(model, ()):
        return
    _columns[model] = {*_columns.get(model, ()), name}  # a tag may call this while other threads read the old set
    _fields.cache_clear()
    model_signals.connect(post_init, _take_snapshots, model)
    model_signals.connect(post_save, _take_snapshots, model)


def of(row: Model) -> Mapping[str, Any]:
    """Returns what an instance has loaded or saved, by `attname`. A dict or list is there only as a digest."""
    return getattr(row._state, _STATE, {})


def is_unchanged(row: Model, attname: str) -> bool:
    """Whether the instance has the value that it has loaded or saved. `refresh_from_db()` counts as a change."""
    stored = of(row)
    if attname not in stored:
        return False
    now = _snapshot(getattr(row, attname))
    return stored[attname] is now or (stored[attname] == now) is True  # an array compares its items


def confirm(row: Model, attname: str) -> None:
    """Records that a query has found the instance's value of a column in the database."""
    setattr(row._state, _STATE, {**of(row), attname: _snapshot(getattr(row, attname))})


@cache
def _fields(model: type[Model]) -> dict[str, str]:
    """Maps the `attname` of each remembered column to its field's name."""
    names = {name for base in model.__mro__ for name in _columns.get(base, ())}
    return {field.attname: field.name for field in model._meta.concrete_fields if field.name in names}


def _take_snapshots(sender: Any, instance: Model, update_fields: frozenset[str] | None = None, **_: object) -> None:
    values = vars(instance)
    stored = dict(getattr(instance._state, _STATE, ()))  # a copy of the instance shares the old dict
    for attname, name in _fields(sender).items():
        if attname in values and (update_fields is None or not update_fields.isdisjoint((attname, name))):
            stored[attname] = _snapshot(values[attname])
    setattr(instance._state, _STATE, stored)


def _snapshot(value: object) -> object:
    """Returns the value itself, or a digest of JSON or an array, which a view can change in place."""
    if isinstance(value, dict | list):
        return hashlib.blake2b(ascii(value).encode(), digest_size=16).digest()
    return value
