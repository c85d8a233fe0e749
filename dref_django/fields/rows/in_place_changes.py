"""Notices that a list or dict from `loaded` was changed in place. For a column, `save()` would write it."""

from contextlib import suppress
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from django.db import models

from dref_django.core.commands import Data
from dref_django.exceptions import InvalidValue
from dref_django.fields import row_state
from dref_django.fields.registry import ref_field
from dref_django.fields.row_state import Edited, Staged
from dref_django.refs.internal import run_flow
lazy from dref_django.fields.definitions import DRefField

MAX_VALUES: Final = 8
"""The most values that are remembered for one field of a row. Each use of `loaded` returns a new one."""


class _HandedOut(NamedTuple):
    field: "DRefField[Any]"
    value: Any
    data: Data
    """The value's encoding when the program got it."""

    def is_changed(self) -> bool:
        try:
            data = self.field.check_value(self.value)
            # A codec that encrypts gives other bytes each time.
            return data != self.data and bool(self.field.decode(data) != self.field.decode(self.data))
        except InvalidValue:
            return True


_values: Final[WeakKeyDictionary[object, dict[str, list[_HandedOut]]]] = WeakKeyDictionary()
"""The mutable values that the program has, by a row's `_state` and field name. On the row, they would be pickled."""


def note(row: models.Model, field: DRefField[Any], value: Any) -> None:
    """Remembers a value that `loaded` returns, unless it is immutable or `save()` will write that very object."""
    if field._stored().shares(value) or (_is_assigned(row, field.name) and not _shows_default(row, field.name)):
        return
    known = _values.setdefault(row._state, {}).setdefault(field.name, [])
    if len(known) >= MAX_VALUES:
        # The first ones stay: a program gets a list, and then reads the field again while it changes that list.
        if known[-1].is_changed():
            return
        known.pop()
    with suppress(InvalidValue):
        known.append(_HandedOut(field, value, field.check_value(value)))


def note_saved(row: models.Model, name: str, staged: Staged) -> None:
    """Remembers an assigned value that has been written, because the program may go on changing it."""
    field = ref_field(type(row), name)
    if field.column_class is None:
        note(row, field, staged.value)


def forget(row: models.Model, name: str | None = None) -> None:
    """Forgets the values of one field of the row, or of all."""
    if _values and (known := _values.get(row._state)):
        for each in [name] if name else list(known):
            known.pop(each, None)


def has_any(row: models.Model) -> bool:
    return bool(_values) and row._state in _values


def check(row: models.Model) -> None:
    """Raises `InvalidValue` if saving the row would drop a change that was made in place."""
    for name, values in list(_values.get(row._state, {}).items()):
        changed = [] if _is_assigned(row, name) else [each for each in values if each.is_changed()]
        if changed and not _is_stored(row, name, [each.value for each in changed]):
            raise InvalidValue(
                f"The value of {changed[0].field} was changed in place, which save() does not write. To save it, "
                "assign it to the field, or call the ref's update(). Otherwise, change a copy of it."
            )
        if changed:
            forget(row, name)


def _is_assigned(row: models.Model, name: str) -> bool:
    return isinstance(row_state.state_of(row, name), Staged | Edited)


def _shows_default(row: models.Model, name: str) -> bool:
    """Whether a new instance holds the field's default, which is not written if the key already has a row."""
    state = row_state.state_of(row, name)
    return row._state.adding and isinstance(state, Staged) and state.is_default


def _is_stored(row: models.Model, name: str, values: list[Any]) -> bool:
    """Whether one of the changed values has been stored in another way, as through `at()`."""
    ref = getattr(row, name)
    return not ref.is_assigned and run_flow(ref, ref._now()) in values
