"""Access to a log's internals for the other packages of dref_django. Not for use in projects."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from dref_django.backends.flows import drive

from . import reading
from .binding import Binding
from .events import Event, Position
from .log import Log


class LogDeclaration(NamedTuple):
    """The `type=` and `codec=` of a log; None where it gives none."""

    type_: Any
    codec: str | None


def declaration_of(log: Log[Any]) -> LogDeclaration:
    return LogDeclaration(log._type, log._codec)


def binding_of(log: Log[Any]) -> Binding:
    """Returns the log's `Binding` (its backend and schema), which the flows of `reading.py` take."""
    return log._bind()


def read_numbered[T](log: Log[T], first: int, count: int) -> list[Event[T]]:
    """Returns up to `count` events of the log, beginning with the oldest whose number is at least `first`."""
    binding = log._bind()
    return drive(binding.backend, reading.read(reading.Cursor[T](binding, first=first), count))


def read_lazily[T](log: Log[T], after: Position | str | None, last: int | None) -> Iterator[Event[T]]:
    """Yields the events that `Log.read` would return, holding only one round trip's events in memory."""
    cursor = log._cursor(after, last)
    while not cursor.is_at_end:
        yield from drive(log._bind().backend, cursor.fetch())
