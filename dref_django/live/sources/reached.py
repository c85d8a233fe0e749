"""What a query finds at the end of a route, with the names about which the policy is asked before a page gets it."""

from collections.abc import Sequence
from functools import cached_property
from typing import Any, NamedTuple

from django.db.models.constants import LOOKUP_SEP

from dref_django.live.rendering.parts import Part
from dref_django.refs.internal import decode_watched

from .columns import Cell, Table, showable
from .derived import Loaded
from .routes import Route


class End(NamedTuple):
    """The end of a route from one row."""

    names: tuple[str, ...]
    """The names of the keys after the first one, and of the column or ref field. An empty key ends them."""
    is_missing: bool = False
    """Whether a key on the way is empty."""
    value: Any = None
    ref: Any = None
    """The last row's ref, if the route ends in a ref field. Its value is not in the database."""

    def __repr__(self) -> str:
        return repr(self[:3])

    def loaded(self, name: str, stored: Any = None) -> Loaded:
        """Returns what the pages that watch `name` get. `stored` is the data that the backend has for `ref`."""
        if self.ref is not None:
            return _Stored(self.ref, stored, self.names)
        if self.is_missing and Part.named(name).filters:  # as in a template
            return Loaded("", self.names)
        return Loaded(self.value, self.names)


class _Stored(Loaded):
    """A ref's value that is decoded when it is first needed, so that the loop of the pages doesn't do that."""

    def __init__(self, ref: Any, data: Any, reached: tuple[str, ...]) -> None:
        self._ref = ref
        self._data = data
        self.reached = reached

    @cached_property
    def value(self) -> Any:
        return decode_watched(self._ref, self._data)


def lookups_of(route: Route) -> list[str]:
    """Returns what to select for a route: the primary key of each row on the way, and then the column."""
    steps = route.steps
    if not route.end:
        return steps
    found = [LOOKUP_SEP.join([*steps[:count], "pk"]) for count in range(1, len(steps))]
    return found if route.end_refs is not None else [*found, LOOKUP_SEP.join(steps)]


def end_of(table: Table, route: Route, selected: Sequence[Any]) -> End:
    """Interprets the values that `lookups_of` has selected. Call it on the query's thread, which has the schema."""
    if not route.end:
        return End((), value=showable(selected[0]))
    names: list[str] = []
    for relation, pk, step in zip(route.relations, selected, route.steps[1:], strict=False):
        if pk is None or (isinstance(pk, tuple) and None in pk):
            return End(tuple(names), is_missing=True)
        names.append(Cell(table.for_field(relation.related_model, step), pk, step).name)
    if (refs := route.end_refs) is None:
        return End(tuple(names), value=showable(selected[-1]))
    ref = refs.at(pk, using=table.alias)
    return End((*names[:-1], ref.name), ref=ref)
