"""Makes `refresh_from_db()` discard what an instance holds of its ref fields."""

from collections.abc import Callable, Iterable
from typing import Any

from dref_django.backends import scopes
from dref_django.fields import row_state
from dref_django.fields.lifecycle import copies
from dref_django.fields.registry import ref_fields
from dref_django.fields.row_state import CACHE
from dref_django.fields.rows import in_place_changes, linked_copies, row_origin
lazy from dref_django.fields.definitions import DRefField


def wrap_refresh_from_db(refresh: Callable[..., Any]) -> Callable[..., Any]:

    def refresh_from_db(self: Any, *args: Any, **kwargs: Any) -> Any:
        names = _fields_argument(*args, **kwargs)
        named = [field for field in ref_fields(type(self)) if field.name in (names or ())]
        held = vars(self).get(CACHE)
        if held:
            # Django deletes the named fields from this dict, which the row shares with its copies. If it finds them
            # all there, it doesn't ask whether the row exists.
            skipped = {field.name for field in named if not _is_own(self, field)}
            vars(self)[CACHE] = {name: state for name, state in held.items() if name not in skipped}
        try:
            result = refresh(self, *args, **kwargs)
        except BaseException:
            if held:  # as its columns do, the instance keeps its values
                vars(self)[CACHE] = held
            raise
        if names is None or (named and self._state.adding and row_origin.of(self) is None):
            if self._state.db is not None:
                scopes.current.record(self, self._state.db)
            row_origin.record(self, self._state.db)
            in_place_changes.forget(self)
        for field in named:
            _refresh_field(self, field)
        # Forget the values whichever fields were named: that costs one read at most.
        if peers := getattr(self._state, "ref_peers", None):
            peers.sums.clear()
            for shared in list(peers.fields.values()):
                shared.values.pop(row_state.key_of(self), None)
        return result

    return refresh_from_db


def _fields_argument(using: object = None, fields: Iterable[str] | None = None, *_: object, **__: object) -> Any:
    """Returns `fields` from the arguments of `refresh_from_db()`. An iterator is left for Django to consume."""
    return () if fields is not None and iter(fields) is fields else fields


def _is_own(row: Any, field: DRefField[Any]) -> bool:
    """Whether the field follows the row that has the instance's key, and not one that was copied or deleted."""
    origin = row_origin.of(row)
    if origin is None:
        return not row._state.adding
    return not row_origin.is_deleted(row, field.name) and copies.is_same_key(field.owner, row.pk, origin[0])


def _refresh_field(row: Any, field: DRefField[Any]) -> None:
    in_place_changes.forget(row, field.name)
    row_state.note_change(row)
    if not _is_own(row, field):  # the other fields still come from the former row
        stored = linked_copies.unlinked_copy(row)
        row_origin.record(stored, row._state.db)
        row_state.put(row, field.name, copies.stored_value(stored, field))
