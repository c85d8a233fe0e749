"""The way from a row through foreign keys to a live column or ref field, as in `lot.leader.username`.

A route takes the place of the column in a watched name: "dref.column:auction.lot.7.leader__username__<signature>".
`live=` need not list its keys, so a tag signs the route. Nobody can watch a route that no template has.
"""

from functools import cache, lru_cache
from inspect import getattr_static
from typing import Any, Final, NamedTuple

from django.apps import apps
from django.conf import settings
from django.core.exceptions import FieldDoesNotExist
from django.db.models import ForeignKey, OneToOneRel
from django.db.models.constants import LOOKUP_SEP
from django.utils.crypto import constant_time_compare, salted_hmac

from dref_django.backends import tracked_names
from dref_django.refs.base import undeclared
from dref_django.refs.counter import Counter
from dref_django.tracking import columns
from dref_django.tracking.statements import counters_of_table

_SIGNATURE_LENGTH: Final = 16
_UNTRACKED: Final = "dref.untracked"


class Route(NamedTuple):
    model: Any
    """The concrete model of the first row."""
    relations: tuple[Any, ...]
    """Foreign keys, and the reverse sides of one-to-one fields."""
    end: str
    """The name of the last row's field, or "" for the key itself, whose changes a block watches."""

    @property
    def steps(self) -> list[str]:
        return [*(each.name for each in self.relations), *filter(None, [self.end])]

    @property
    def column(self) -> str:
        """What stands for the route in a watched name."""
        return LOOKUP_SEP.join([*self.steps, _signature(self, settings.SECRET_KEY)])

    @property
    def end_refs(self) -> Any:
        """The descriptor of the ref field at the end, or None if the route doesn't end in one."""
        return refs_of(self.relations[-1].related_model, self.end)

    def counters(self) -> list[Counter] | None:
        """Returns the counters of the tables on the way, the first key's first. None if the end is not live."""
        found = [_counter_of(key_field(each).model) for each in self.relations]
        if self.end and self.end_refs is None:
            live = columns.listing(self.relations[-1].related_model, self.end)
            if live is None:
                return None
            found.append(live.counters[self.end])
        return list(dict.fromkeys(found))


def can_join(relation: object) -> bool:
    return isinstance(relation, ForeignKey | OneToOneRel)


def key_field(relation: Any) -> Any:
    """Returns the field that stores a relation. For the reverse side of a one-to-one field, it is the other model's."""
    return relation.field if isinstance(relation, OneToOneRel) else relation


def refs_of(model: Any, attribute: str) -> Any:
    """Returns the descriptor of a model's ref field, or None for any other attribute."""
    descriptor = getattr_static(model, attribute, None)
    return descriptor if hasattr(getattr(descriptor, "field", None), "ref_class") else None


def model_named(label: str) -> Any:
    """Returns the model that has exactly this label in lower case, or None."""
    if label in columns.listed:
        return columns.listed[label].model
    try:
        model = apps.get_model(label)
    except LookupError:
        return None
    return model if model._meta.label_lower == label else None


def relation_named(model: Any, name: str) -> Any:
    """Returns the model's relation that a route can pass, or None."""
    try:
        relation = model._meta.get_field(name)
    except FieldDoesNotExist:
        return None
    return relation if can_join(relation) else None


def route_of(model: Any, column: str) -> Route | None:
    """Parses the last part of a watched name. Returns None unless it is a route that a tag has signed for `model`."""
    *steps, signature = column.split(LOOKUP_SEP)
    if not steps:
        return None
    end = steps.pop() if len(steps) > 1 else ""
    relations: list[Any] = []
    for step in steps:
        relation = relation_named(relations[-1].related_model if relations else model, step)
        if relation is None:
            return None
        relations.append(relation)
    route = Route(model, tuple(relations), end)
    secrets = [settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS]
    return route if any(constant_time_compare(signature, _signature(route, each)) for each in secrets) else None


@lru_cache(1_000)
def _signature(route: Route, secret: str) -> str:
    text = " ".join([route.model._meta.label_lower, *route.steps])
    return salted_hmac("dref_django.live.routes", text, secret, algorithm="sha256").hexdigest()[:_SIGNATURE_LENGTH]


def _counter_of(model: Any) -> Counter:
    """Returns a counter of the changes to a model's table.

    If the model is not tracked, nothing increments it, and the periodic read of all watched rows finds the changes.
    """
    counters = counters_of_table(model._meta.db_table)
    return min(counters, key=lambda each: (each.name, each.using)) if counters else _unused_counter()


@cache
def _unused_counter() -> Counter:
    tracked_names.add(_UNTRACKED)  # like the counters of `track()`, it needs neither a backend nor a tenant
    return undeclared(Counter(), _UNTRACKED)
