"""Opens the stream of changes that a project's consumer or a `GroupBridge` asks for."""

from typing import Any

from dref_django.refs import column_names
from dref_django.refs.ref import DRef, ref_for, watch
from dref_django.streams.stream import Stream

from .delivery.column_stream import ColumnStream


async def stream_of(pattern: str | DRef[Any], using: str, seconds: float | None) -> Stream[Any] | ColumnStream:
    """Returns the stream of changes for a ref, name, prefix or live column. A column ignores the timeout `seconds`."""
    if isinstance(pattern, DRef):
        return pattern.changes(timeout=seconds)
    if pattern.startswith(column_names.PREFIX):
        return ColumnStream(pattern)
    if column_names.lacks_prefix(pattern, using) and not await ref_for(pattern, using).aversion():
        raise column_names.missing_prefix_error(pattern)
    return watch(pattern, using=using, timeout=seconds)
