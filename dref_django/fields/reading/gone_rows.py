"""Keeps an instance from showing the default in place of a value that was deleted with its row.

For an hour, the backend remembers when a value was removed, but not why. If that happened after the instance was
loaded, the database is asked whether the row still exists.
"""

from typing import Any, Final

from django.db import DatabaseError

from dref_django.core.errors.caught_errors import raise_if_fatal
from dref_django.fields import row_state
from dref_django.fields.lifecycle import commits, copies
from dref_django.fields.row_state import UnsavedRow
from dref_django.fields.rows import row_origin
lazy from dref_django.fields.definitions import DRefField

MARGIN: Final = 5.0
"""Seconds by which a deletion may seem to precede the loading of its row, because of clocks or a replica's lag."""


def is_in_doubt(row: Any, field: DRefField[Any], version: int) -> bool:
    """Whether the row may have been deleted, given that its value is absent and has this version."""
    return row_origin.may_be_gone(row, field, version, MARGIN)


def refuse_if_gone(row: Any, field: DRefField[Any], version: int) -> None:
    """Raises `UnsavedRow` if the row no longer exists. One query also answers for the other rows of its list."""
    if (write := commits.waiting(field.ref_using, row_origin.name_of(row, field))) is not None:
        # The caller's transaction has saved or deleted the row, so the database can't say what was before.
        if write.deleted is not None and row_origin.may_be_gone(row, field, version):
            raise row_origin.values_lost(row)
        return
    doubted = [(row, version), *_doubted_peers(row, field)]
    try:
        keys = copies.stored_keys(row, field, [each.pk for each, _ in doubted])
    except DatabaseError as error:  # reading a value must not need the database
        raise_if_fatal(error)
        return
    for each, removed in doubted:
        if each.pk in keys:
            row_origin.mark_outlived(each, field.name, removed)
    if row.pk not in keys:
        raise row_origin.values_lost(row)


def drop_if_gone(prefetched: list[tuple[Any, DRefField[Any], int]]) -> None:
    """Removes from each instance the absent value, of the given version, that was prefetched after its row was gone."""
    for row, field, version in prefetched:
        try:
            if is_in_doubt(row, field, version):  # the query for an earlier row may have settled it
                refuse_if_gone(row, field, version)
        except UnsavedRow:
            row_state.drop(row, field.name)


def _doubted_peers(row: Any, field: DRefField[Any]) -> list[tuple[Any, int]]:
    """Returns the rows of the same query whose value is known to be absent and is in doubt, each with its version."""
    peers = getattr(row._state, "ref_peers", None)
    if not peers:
        return []
    shared = peers.fields.get(field.name)
    found = []
    for reference in list(peers.rows):
        peer = reference()
        if peer is None or not row_origin.is_unchanged(peer, peer.pk, row._state.db):
            continue
        key = row_state.key_of(peer)
        value = row_state.loaded_for(peer, field.name, key) or (shared and shared.values.get(key))
        if value and value.data is None and is_in_doubt(peer, field, value.version):
            found.append((peer, value.version))
    return found
