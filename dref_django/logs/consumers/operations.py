"""Functions that manage a log's consumers. They work from any process, even one that doesn't declare the consumer.

Each takes the log and the consumer's `name`. A running consumer notices a change within a second.

They raise LookupError for an unknown consumer, and ValueError if the change isn't possible.
"""

import logging
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from dref_django.core.errors.caught_errors import raise_if_fatal
from dref_django.core.errors.partial_work import cause_of
from dref_django.exceptions import InvalidValue, OutcomeUnknown, Unavailable
from dref_django.logs.events import Position, origin, position_in
from dref_django.logs.log import Log

from . import dead_letters, registry
from .checkpoints import Checkpoint, Failure, Stored, now_of, stored_names, undeclared_names
from .dead_letters import DeadLetter
from .declared import Start, consumers_of, election_of
from .reports import report
from .states import counted


def skip(log: Log[Any], name: str, position: Position | str | None = None, *, actor: str = "") -> bool:
    """Makes the consumer `name` skip the event that is failing or still being handled. Returns whether it did.

    The event is dead-lettered, so you can `retry` or `discard` it later. If you pass `position`, the event is skipped
    only if it has that position. `actor` is the person whom the logged warning names as responsible.
    """
    wanted = None if position is None else position_in(log.name, position)
    stored = _stored(log, name)
    if (checkpoint := stored.read()) is None:
        return False
    failure, running = checkpoint.failure, checkpoint.running
    if failure is None and running is not None and running.aside is None:
        failure = Failure(running.position, "it was skipped while it was running", 1, now_of(log), running.host)
    if failure is None or wanted not in (None, failure.position):
        return False
    event = next(iter(log.read(after=checkpoint.position, limit=1)), None)
    if event is None or event.gap:
        raise ValueError(f"the log no longer has event {failure.position.number}; accept the gap instead")
    is_changed = dead_letters.put(stored, checkpoint, event, failure)
    return is_changed and _report(stored, f"had event {failure.position.number} dead-lettered", actor)


def seek(log: Log[Any], name: str, to: Start | Position | str, *, actor: str = "") -> bool:
    """Moves the consumer `name` to another position in the log. Returns whether anything changed.

    With `to="oldest"` it continues at the oldest event, with "newest" after the newest event, and with a `Position`
    after that position. Moving forward skips events, and moving back handles them again. This also works if the
    consumer has never run, or if its stored position is damaged.

    `actor` is the person whom the logged warning names as responsible.
    """
    stored, position = _stored(log, name), _position_of(log, to)
    try:
        old = stored.read()
    except InvalidValue:
        old = None

    def moved(now: Checkpoint) -> Checkpoint | None:
        return None if now.position == position else now.moved(position, accepts_gap=to == "oldest")

    is_new = old is None and stored.write(
        Checkpoint(position, dead_letters.dead_letter_log_name(log, name), to == "oldest")
    )
    is_changed = is_new or stored.change(moved) is not None
    return is_changed and _report(stored, f"was moved from {old.position if old else 'nowhere'} to {to}", actor)


def accept_gap(log: Log[Any], name: str, *, actor: str = "") -> bool:
    """Resumes the consumer `name` after it has stopped because events are missing from the log.

    It continues with the oldest event that the log still has. If the backend was rolled back to an earlier state, it
    continues from the position that it had in that state. Returns whether anything changed.

    `actor` is the person whom the logged warning names as responsible.
    """
    stored = _stored(log, name)

    def accepted(now: Checkpoint) -> Checkpoint | None:
        gaps = [each for each in log.read(after=now.position, limit=1) if each.gap]
        if not gaps or now.accepts_gap:
            return None
        return now.moved(now.after_gap(gaps[0].position), accepts_gap=True)

    new = stored.change(accepted)
    return new is not None and _report(stored, f"continues after the gap before event {new.position.number + 1}", actor)


def set_aside(log: Log[Any], name: str) -> list[DeadLetter]:
    """Returns the events that the consumer `name` has dead-lettered, and that are waiting for `retry` or `discard`."""
    checkpoint = _stored(log, name).read()
    return [] if checkpoint is None else dead_letters.read(log, checkpoint, checkpoint.aside)


def retry(log: Log[Any], name: str, positions: Iterable[Position | str] | None = None, *, actor: str = "") -> bool:
    """Asks the consumer `name` to handle its dead-lettered events again. Returns whether anything changed.

    To retry only some of the events, pass their `event.position` values as `positions`. `actor` is the person whom the
    logged warning names as responsible.
    """
    stored = _stored(log, name)
    places = _places(stored, positions)

    def asked(now: Checkpoint) -> Checkpoint | None:
        more = [each for each in now.aside if each in places and each not in now.asked]
        return replace(now, asked=(*now.asked, *more)) if more else None

    return stored.change(asked) is not None and _report(stored, f"will retry {counted(len(places))}", actor)


def discard(log: Log[Any], name: str, positions: Iterable[Position | str] | None = None, *, actor: str = "") -> bool:
    """Discards the dead-lettered events of the consumer `name` without handling them. Returns whether there were any.

    To discard only some of the events, pass their `event.position` values as `positions`. `actor` is the person whom
    the logged warning names as responsible.
    """
    stored = _stored(log, name)
    places = _places(stored, positions)
    new = stored.change(lambda now: None if places.isdisjoint(now.aside) else now.without(list(places)))
    return new is not None and _report(stored, f"had {counted(len(places))} discarded", actor)


def forget(log: Log[Any], name: str, *, actor: str = "") -> bool:
    """Deletes the stored state of a consumer that you have removed from your code. Returns whether it did.

    `actor` is the person whom the logged warning names as responsible.

    Raises ValueError if the consumer is still declared, is still running, or has dead-lettered events that no renamed
    consumer has taken over. Raises LookupError if the log has no such consumer. Returns False if the state was changed
    in the meantime.
    """
    if any(name in each.names for each in consumers_of(log).values()):
        raise ValueError(f"the consumer {name!r} of {log.name!r} is still declared")
    stored = _stored(log, name)
    if (holder := election_of(log, name).leader()) is not None:
        raise ValueError(f"the consumer {stored.label!r} is still running, on {holder.host}")
    own = _readable(stored)
    others = (_readable(Stored(log, [other])) for other in stored_names(log) if other != name)
    if own is not None and any(each is not None and each.aside_log == own.aside_log for each in others):
        own = None  # it was renamed, and its dead-letter log is still in use
    if own is not None and own.aside:
        raise ValueError(
            f"the consumer {stored.label!r} has dead-lettered {counted(len(own.aside))}; discard them first"
        )
    if not stored.delete():
        return False
    try:
        if own is not None:
            dead_letters.delete(log, own)
        if not stored_names(log):
            registry.remove(log)
    except (Unavailable, OutcomeUnknown) as error:  # the consumer is gone, so the call cannot be repeated
        raise_if_fatal(error)
        text = f"has leftovers that could not be deleted; see `manage.py dref logs`. Cause: {cause_of(error)}"
        report(logging.WARNING, "changed", stored.label, text, dref_actor=actor)
    return _report(stored, "was forgotten", actor)


def _stored(log: Log[Any], name: str) -> Stored:
    declared = consumers_of(log)
    if name in declared:
        return Stored(log, declared[name].names)
    if name not in (others := undeclared_names(log)):
        known = ", ".join(sorted([*declared, *others])) or "none"
        raise LookupError(f"the log {log.name!r} has no consumer {name!r}; it has {known}")
    return Stored(log, [name])


def _readable(stored: Stored) -> Checkpoint | None:
    with suppress(InvalidValue):
        return stored.read()
    return None


def _position_of(log: Log[Any], to: Position | str) -> Position:
    if to == "oldest":
        return origin(log.name)
    if to == "newest":
        return log.info().last
    position = position_in(log.name, to)
    if any(each.gap for each in log.read(after=position, limit=1)):
        raise ValueError(f"the log {log.name!r} does not have the events after {position}")
    return position


def _places(stored: Stored, positions: Iterable[Position | str] | None) -> set[Position]:
    """Returns the positions in the dead-letter log of a consumer's dead-lettered events.

    `positions` selects events by their position in the original log. None selects all of them.
    """
    if (checkpoint := stored.read()) is None:
        return set()
    if positions is None:
        return set(checkpoint.aside)
    wanted = {position_in(stored.log.name, each) for each in positions}
    waiting = dead_letters.read(stored.log, checkpoint, checkpoint.aside)
    return {each.place for each in waiting if each.event.position in wanted}


def _report(stored: Stored, text: str, actor: str) -> bool:
    report(
        logging.WARNING, "changed", stored.label, f"{text}, as requested by {actor or 'a program'}", dref_actor=actor
    )
    return True
