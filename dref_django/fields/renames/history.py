"""Finds the former names of a project's ref fields in its migrations.

Ref fields are not in the state of migrations. So each of today's fields is traced back through the operations that
rename its model, move it to another app, or rename its mirrored column, and through `RenameRefField`.
"""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from django.db import migrations
from django.db.migrations.loader import MigrationLoader

from dref_django.fields.names import Label
from dref_django.fields.operations import RenameRefField

Key = tuple[str, str]
"""App label and name of a migration."""
Path = tuple[str, ...]
"""App and model, or app, model and field."""


class NameChange(NamedTuple):
    """A migration's creation or rename of a model or ref field. For a creation, `old` is empty."""

    migration: Key
    old: Path
    new: Path


class Rename(NamedTuple):
    position: int
    """The index of this rename among all name changes in the project's migrations."""
    migration: Key
    old: Label
    new: Label


class FieldHistory:
    def __init__(self, loader: MigrationLoader | None = None) -> None:
        self._loader = loader or MigrationLoader(None, ignore_no_migrations=True)  # by default, asks no database
        graph: Any = self._loader.graph
        keys = dict.fromkeys(key for leaf in graph.leaf_nodes() for key in graph.forwards_plan(leaf))
        operations = [(key, *each) for key in keys for each in _flat(graph.nodes[key].operations)]
        in_state = [(key, operation) for key, operation, only_state in operations if only_state]
        self._departures = [each for each in in_state if isinstance(each[1], migrations.DeleteModel)]
        self._events: list[NameChange] = []
        self._operations: list[tuple[str, Any]] = []
        self._positions: dict[int, tuple[int, int]] = {}
        """By the id of an operation: how many name changes and how many operations precede it."""
        for key in keys:
            for outer in graph.nodes[key].operations:
                for operation in all_operations([outer]):
                    self._positions[id(operation)] = len(self._events), len(self._operations)
                    self._operations.append((key[0], operation))
                for operation, only_state in _flat([outer]):
                    if (paths := self._paths(key[0], operation, only_state)) is not None:
                        self._events.append(NameChange(key, *paths))

    def operations_before(self, operation: Any) -> list[tuple[str, Any]]:
        """Returns (app label, operation) for each database operation that comes before this one in the migrations."""
        return self._operations[: self._position(operation)[1]]

    def later_renames(self, label: Label, operation: Any) -> list[Rename]:
        """Returns a field's renames after `operation`, oldest first. `label` is its label at that operation."""
        found: list[Rename] = []
        for position, (migration, old, new) in list(enumerate(self._events))[self._position(operation)[0] :]:
            if old and _begins(label, old):
                found.append(Rename(position, migration, label, _renamed(label, new)))
                label = found[-1].new
            elif _begins(label, new):  # from here on, another field has this name
                break
        return found

    def _position(self, operation: Any) -> tuple[int, int]:
        return self._positions.get(id(operation), (len(self._events), len(self._operations)))

    def renames(self, label: Label, before: Any = None) -> list[Rename]:
        """Returns the renames that gave a field its `label`, oldest first. `label` is the one that it has at the
        migration operation `before`, or by default after the last migration."""
        found: list[Rename] = []
        for position, (migration, old, new) in reversed(list(enumerate(self._events[: self._position(before)[0]]))):
            if old and _begins(label, new):
                found.insert(0, Rename(position, migration, _renamed(label, old), label))
                label = found[0].old
            elif _begins(label, old or new):  # before this, no field or another one had the name
                break
        return found

    def last_label(self, known: Label) -> Label:
        """Returns the label that a field has after the last migration, given its label in an earlier release."""
        label = known
        for _, old, new in self._events:
            if _begins(known, new):
                label = known
            elif old and _begins(label, old):
                label = _renamed(label, new)
        return label

    def _paths(self, app: str, operation: Any, only_state: bool) -> tuple[Path, Path] | None:
        if isinstance(operation, migrations.CreateModel):
            origin = self._origin(app, operation) if only_state else ()
            return origin, (app, operation.name_lower)
        if isinstance(operation, migrations.RenameModel):
            return (app, operation.old_name_lower), (app, operation.new_name_lower)
        if isinstance(operation, RenameRefField | migrations.RenameField):
            suffix = "" if isinstance(operation, RenameRefField) else "_mirror"
            model = operation.model_name.lower()
            old, new = operation.old_name, operation.new_name
            if old.endswith(suffix) and new.endswith(suffix):
                return (app, model, old.removesuffix(suffix)), (app, model, new.removesuffix(suffix))
        return None

    def _origin(self, app: str, created: Any) -> Path:
        """Returns the former (app, model) of a model moved by state-only operations; () unless exactly one matches.

        It looks for a model that was deleted from the state with the same table, or else with the same name.
        """
        existing = {event.new for event in self._events} - {(app, created.name_lower)}
        gone = [(key, deleted) for key, deleted in self._departures if (key[0], deleted.name_lower) in existing]
        table = created.options.get("db_table") or f"{app}_{created.name_lower}"
        found = [(key, deleted) for key, deleted in gone if self._table(key, deleted.name_lower) == table]
        found = found or [(key, deleted) for key, deleted in gone if deleted.name_lower == created.name_lower]
        if len(found) != 1:
            return ()
        self._departures.remove(found[0])
        return found[0][0][0], found[0][1].name_lower

    def _table(self, key: Key, model: str) -> str:
        """Returns the table name that `model` has when the migration `key` deletes it from Django's migration state."""
        state = self._loader.project_state(key, at_end=False).models.get((key[0], model))
        table = state and state.options.get("db_table")
        for outer in self._loader.get_migration(*key).operations:
            for operation in getattr(outer, "database_operations", [outer]):
                if isinstance(operation, migrations.AlterModelTable) and operation.name_lower == model:
                    table = operation.table
        return str(table or f"{key[0]}_{model}")


def all_operations(operations: Sequence[Any]) -> Iterator[Any]:
    """Yields the operations that run on the database, including those within `SeparateDatabaseAndState`."""
    for operation in operations:
        if hasattr(operation, "database_operations"):
            yield from all_operations(operation.database_operations)
        else:
            yield operation


def _flat(operations: Sequence[Any], only_state: bool = False) -> Iterator[tuple[Any, bool]]:
    """Yields the operations that apply to the migration state, each with whether it comes from `state_operations`."""
    for operation in operations:
        if hasattr(operation, "state_operations"):  # SeparateDatabaseAndState, RunSQL
            yield from _flat(operation.state_operations, True)
        else:
            yield operation, only_state


def _begins(label: Label, path: Path) -> bool:
    return label[: len(path)] == path


def _renamed(label: Label, path: Path) -> Label:
    return Label(*path, *label[len(path) :])
