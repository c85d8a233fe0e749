"""Savepoints: undoes a failed inner block of a `transaction()` while other tasks go on.

Once an inner block has changed a ref, every use of that ref is written to a journal. To undo the block, the journal is
replayed without that block's steps. A step of another task that then finds a different value was based on a change that
never happened. It cannot be run again, so the transaction fails, unless that task's block is undone too.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

from dref_django.core.commands import MUTATIONS, Command, Data, Delete, Read, Reply, Status, Write

from .tracked_value import TrackedValue
lazy from .unit_of_work import UnitOfWork


@dataclass(eq=False, slots=True)
class Savepoint:
    """One `with transaction()` block: `outer` is None for the outermost; inner ones share its unit of work."""

    unit: "UnitOfWork"
    outer: Savepoint | None = None
    failed: bool = False
    is_open: bool = False
    """Whether this is an inner block that has not been left yet."""

    @property
    def is_unfinished(self) -> bool:
        return self.is_open or (self.outer is not None and self.outer.is_unfinished)

    @property
    def is_undone(self) -> bool:
        return self.failed or (self.outer is not None and self.outer.is_undone)


class JournalStep(NamedTuple):
    scope: Savepoint
    effect: Command
    """The command without its expected version, because a replay produces other provisional versions."""
    found: Data | None
    is_blind: bool
    """Whether the step is a `set()`, which does not depend on the value that it found."""


class UndoJournal:
    """Records the reads and changes of one ref, so that those of a failed inner `transaction()` can be undone.

    It begins with the ref's first change while an inner block is open.
    """

    def __init__(self, tracked: TrackedValue) -> None:
        self._start = tracked.copy()
        self._steps: list[JournalStep] = []

    def apply(self, tracked: TrackedValue, command: Command, scope: Savepoint) -> Reply:
        found = tracked.data
        reply = tracked.apply(command)
        effect: Command = Read(tracked.name)
        if isinstance(command, MUTATIONS) and reply.status is Status.APPLIED:
            effect = command
            if isinstance(command, Write) and (data := tracked.data) is not None:
                effect = replace(command, data=data, expect=None)
            elif isinstance(command, Delete):
                effect = replace(command, expect=None)
        self._steps.append(JournalStep(scope, effect, found, isinstance(command, Write) and command.expect is None))
        return reply

    def has_undone_steps(self) -> bool:
        return any(step.scope.is_undone for step in self._steps)

    def has_unfinished_changes(self) -> bool:
        return any(step.scope.is_unfinished and not isinstance(step.effect, Read) for step in self._steps)

    def replay(self) -> tuple[TrackedValue, list[Savepoint]]:
        """Replays a ref's changes without those of failed inner transactions.

        Returns the resulting state, and the savepoints of the remaining transactions that had read an undone change.
        """
        tracked, misled = self._start.copy(), []
        steps, self._steps = self._steps, []
        for step in steps:
            if step.scope.is_undone:
                continue
            if step.is_blind or (tracked.is_known and tracked.data == step.found):
                tracked.apply(step.effect)
                self._steps.append(step)
            else:
                misled.append(step.scope)
        return tracked, misled
