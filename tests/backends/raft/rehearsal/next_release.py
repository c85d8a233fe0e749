"""A release after this one, for rehearsals of a rolling deploy: it has one more command, and one rule is another."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Any, Final
from unittest.mock import patch

from dref_django.backends.raft import encoding
from dref_django.core.commands import SINCE, Add, Reply
from dref_django.core.store import store

NEXT: Final = store.VERSION + 1
RULED: Final = "ruled"
"""Since the next release an addition to this name counts ten times."""


@dataclass(frozen=True, slots=True)
class Increment:
    """The new command: as `Add` of 1."""

    name: str


def _increment(state: store.Store, command: Increment, *rest: Any) -> Reply:
    return state._add(Add(command.name, 1), *rest)


def _add(state: store.Store, command: Add, *rest: Any) -> Reply:
    if state.version >= NEXT and command.name == RULED:
        command = replace(command, amount=10 * command.amount)
    return state._add(command, *rest)


@contextmanager
def next_release() -> Iterator[None]:
    """Within it there are nodes of both releases: those that know `NEXT`, and others."""
    kinds: Any = [*encoding._COMMAND_KINDS, (Increment, (encoding._text,))]
    numbers: Any = {Increment: (len(kinds) - 1, attrgetter("name", "name"))}
    with ExitStack() as stack:
        stack.enter_context(patch.object(encoding, "_COMMAND_KINDS", kinds))
        stack.enter_context(patch.dict(encoding._COMMAND_GETTERS, numbers))
        stack.enter_context(patch.dict(store._RULES, {Increment: _increment, Add: _add}))
        stack.enter_context(patch.dict(SINCE, {Increment: NEXT}))
        yield
