"""Follows lookups such as `"article__views"` from rows to the related rows whose refs are meant."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from django.core.exceptions import ObjectDoesNotExist
from django.db import models
from django.db.models.constants import LOOKUP_SEP
from django.db.models.manager import BaseManager

from .registry import ref_field, ref_fields
lazy from .definitions import DRefField

ALL: Final = "*"
"""Stands for all ref fields of the model when it is given in place of a field's name."""


def check(model: type[models.Model], lookup: str) -> None:
    """Raises FieldError if the models show that the lookup does not end at a ref field."""
    *steps, name = lookup.split(LOOKUP_SEP)
    for step in steps:
        fields: Iterable[Any] = model._meta.get_fields()
        related = next(
            (each.related_model for each in fields if getattr(each, "accessor_name", each.name) == step), None
        )
        if related is None:
            return  # only the rows tell where a `to_attr` or a generic foreign key leads
        model = related
    fields_of(model, [name])


def fields_of(model: type[models.Model], names: Sequence[str]) -> list[DRefField[Any]]:
    return ref_fields(model) if ALL in names else [ref_field(model, name) for name in names]


def has_relations(lookups: Sequence[str]) -> bool:
    return any(LOOKUP_SEP in lookup for lookup in lookups)


def targets(rows: Sequence[models.Model], lookups: Sequence[str]) -> Iterator[tuple[Sequence[models.Model], list[str]]]:
    """Follows lookups such as "author__views" from `rows`, and yields (the rows reached, their ref field names).

    It prefetches the relations that are not loaded yet.
    """
    for path, names in _by_path(lookups).items():
        reached = rows
        for step in path.split(LOOKUP_SEP) if path else ():
            _prefetch(reached, step)
            reached = list({id(other): other for row in reached for other in _related(row, step)}.values())
        yield reached, names


def _by_path(lookups: Sequence[str]) -> dict[str, list[str]]:
    names: dict[str, list[str]] = {}
    for lookup in dict.fromkeys(lookups or [ALL]):
        path, _, name = lookup.rpartition(LOOKUP_SEP)
        names.setdefault(path, []).append(name)
    return names


def _prefetch(rows: Sequence[models.Model], step: str) -> None:
    lacking = [row for row in rows if step not in vars(row)]  # Django refuses the name of a `to_attr`
    for model in dict.fromkeys(map(type, lacking)):
        models.prefetch_related_objects([row for row in lacking if type(row) is model], step)


def _related(row: models.Model, step: str) -> Iterable[models.Model]:
    try:
        found = getattr(row, step)
    except ObjectDoesNotExist:
        return ()
    if isinstance(found, BaseManager):
        return list(found.all())
    return [found] if isinstance(found, models.Model) else found or ()
