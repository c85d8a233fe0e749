"""Decides whether a row shows its mirrored column during an outage, instead of this process's copy of the value."""

from dref_django.streams.hub import Hub


def is_column_newer(hub: Hub, name: str, column_version: int) -> bool:
    """Whether this process has a copy of the ref that is older than the column, and cannot update that copy now."""
    entry = hub.entries.get(name)
    watched = None if entry is None else entry.near
    if watched is not None:
        # This copy was current until the outage. With version 0, the store may have dropped the column's value.
        return bool(hub.trouble or hub.has_given_up(name)) and 0 < watched.version < column_version
    if not hub.has_given_up(name):
        return False
    released = hub.released.get(name)
    if released is not None:
        return released.near.version < column_version
    listed = hub.last_known.version(name)
    return listed is not None and listed < column_version
