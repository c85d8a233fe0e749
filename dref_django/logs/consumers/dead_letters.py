"""Stores a consumer's dead-lettered events in a second log, the dead-letter log.

An event is appended there first. It counts as dead-lettered only when one write of the checkpoint moves past it and
lists its entry. So whichever step fails, or loses a race, the event is neither lost nor handled twice.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from dref_django.backends.flows import drive
from dref_django.backends.named import LONGEST_NAME
from dref_django.logs import reading, writing
from dref_django.logs.binding import Binding
from dref_django.logs.bounds import Bounds
from dref_django.logs.events import Event, Position, checksum
from dref_django.logs.log import Log

from .checkpoints import Checkpoint, Failure, Stored
from .declared import command_for, label_of

KEEP: Final = 1000
"""The size of a dead-letter log, in events. No event is added if that would remove one that is still unresolved."""


class Full(ValueError):
    """Raised if dead-lettering another event would remove one that is still unresolved."""


@dataclass(frozen=True)
class StoredDeadLetter:
    """A dead-lettered event as it is stored. The value stays encoded, since decoding may be what fails."""

    failure: Failure
    time: int
    codec: int
    data: bytes


@dataclass(frozen=True)
class DeadLetter:
    """A dead-lettered event. `event.position` is in the original log, and `place` is in the dead-letter log."""

    event: Event[Any]
    failure: Failure
    place: Position


def dead_letter_log_name(log: Log[Any], consumer: str) -> str:
    label = label_of(log, consumer)
    name = f"{label}:aside"
    return name if len(name) <= LONGEST_NAME else f"{label[: LONGEST_NAME - 15]}-{checksum(label):08x}:aside"


def put(stored: Stored, before: Checkpoint, event: Event[Any], failure: Failure) -> bool:
    """Appends the failed `event` to the dead-letter log, and moves the consumer's checkpoint from `before` past it.

    Returns False if the checkpoint has moved meanwhile. Raises `Full` if an unresolved dead letter would be pushed out,
    and `ValueTooLarge` if the event and its error together exceed MAX_VALUE_SIZE.
    """
    second = _second(stored.log, before)
    if before.aside and drive(second.backend, reading.info(second)).last.number + 1 >= min(before.aside).number + KEEP:
        raise Full(
            f"consumer {stored.label!r} has dead-lettered {KEEP} events since the oldest unresolved one. Run "
            f"`{command_for(stored.log, '--retry', stored.label)}` or "
            f"`{command_for(stored.log, '--discard', stored.label)}` first"
        )
    _, time, codec, data = event._record
    place = drive(second.backend, writing.append(second, *second.encode(StoredDeadLetter(failure, time, codec, data))))

    def listed(now: Checkpoint) -> Checkpoint | None:
        if now.position != before.position:
            return None
        return replace(now.moved(event.position), aside=(*now.aside, place))

    return stored.change(listed) is not None


def read(log: Log[Any], checkpoint: Checkpoint, places: Sequence[Position]) -> list[DeadLetter]:
    """Returns a consumer's events at the positions `places` of its dead-letter log, omitting those that are gone."""
    if not places:
        return []
    second, first, wanted = _second(log, checkpoint), min(places).number, set(places)
    cursor = reading.Cursor[StoredDeadLetter](second, first=first)
    entries = drive(second.backend, reading.read(cursor, max(places).number - first + 1))
    return [_set_aside(log, each) for each in entries if not each.gap and each.position in wanted]


def delete(log: Log[Any], checkpoint: Checkpoint) -> None:
    second = _second(log, checkpoint)
    drive(second.backend, writing.delete(second))


def _second(log: Log[Any], checkpoint: Checkpoint) -> Binding:
    return Binding(checkpoint.aside_log, log.using, Bounds(keep=KEEP), StoredDeadLetter, "msgpack")


def _set_aside(log: Log[Any], stored: Event[StoredDeadLetter]) -> DeadLetter:
    entry = stored.value
    position = entry.failure.position
    event = Event[Any](log._bind(), position.number, (position.key, entry.time, entry.codec, entry.data))
    return DeadLetter(event, entry.failure, stored.position)
