"""What the other packages of dref_django may ask of a log, beside its public API. Not for projects."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple, TypeVar

from dref_django.backends.recipes import drive

from . import reading
from .binding import Binding
from .events import Event, Position
from .log import Log

T = TypeVar("T")


class LogDeclaration(NamedTuple):
    """The `type=` and `codec=` of a log; None where it gives none."""

    type_: Any
    codec: str | None


def declaration_of(log: Log[Any]) -> LogDeclaration:
    return LogDeclaration(log._type, log._codec)


def binding_of(log: Log[Any]) -> Binding:
    """The log with its backend and schema, as the recipes of `reading.py` take it."""
    return log._bind()


def read_numbered(log: Log[T], first: int, count: int) -> list[Event[T]]:
    """Like `read`, from the event with the number `first`."""
    binding = log._bind()
    return drive(binding.backend, reading.read(reading.Cursor[T](binding, first=first), count))


def read_lazily(log: Log[T], after: Position | str | None, last: int | None) -> Iterator[Event[T]]:
    """Like `read`, but it holds only the events of one round trip in memory."""
    cursor = log._cursor(after, last)
    while not cursor.is_at_end:
        yield from drive(log._bind().backend, cursor.fetch())
