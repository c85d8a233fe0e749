"""Runs a function at one point of the plan that `pre_migrate` announces.

That signal does not say whether the migrations will be faked. A step runs only if its migration really does.
"""

from collections.abc import Callable, Sequence
from typing import Any

from django.db import migrations
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ProjectState

type Plan = Sequence[tuple[migrations.Migration, bool]]


class Step(Operation):
    """A migration operation that calls a function with the project state.

    It is not `RunPython`, which a router may skip, and which renders all models.
    """

    def __init__(self, function: Callable[[ProjectState], None]) -> None:
        self._function = function

    def state_forwards(self, *args: Any, **kwargs: Any) -> None:
        pass

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: ProjectState, to_state: Any) -> None:
        self._function(from_state)

    database_backwards = database_forwards


def append_step(migration: migrations.Migration, function: Callable[[ProjectState], None]) -> None:
    """Adds `function` to a migration. It runs last if the migration is applied, and first if it is unapplied."""
    migration.operations = [*migration.operations, Step(function)]


def runs_own_code(operation: Operation) -> bool:
    """Whether the operation is a `RunPython`, or of a class that is neither Django's nor ours. Ignores nested ones."""
    is_known = type(operation).__module__.startswith(("django.", "dref_django."))
    return isinstance(operation, migrations.RunPython) or not is_known
