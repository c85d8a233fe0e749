"""Finds the values that a ref field has left behind when its `name=`, `group=` or `using=` changed."""

import hashlib
import shlex
from collections.abc import Iterator
from typing import Any, NamedTuple, Self

from dref_django import backends
from dref_django.backends import scopes
from dref_django.backends.flows import pages
from dref_django.core.commands import Read, Scan
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.fields import names
from dref_django.fields.databases.records import JsonRecord
lazy from dref_django.backends.base import Backend
lazy from dref_django.fields.definitions import DRefField

from .moves import LEAVING, Move, Mover


class Place(NamedTuple):
    """Where a ref field's values are stored. In `name` and `group`, only `{pk}` is still a placeholder.

    Each option that decides where a value is stored belongs here, so that `migrate` notices when it changes.
    """

    using: str
    name: str
    group: str

    @classmethod
    def of(cls, field: DRefField[Any], label: names.Label) -> Self:
        """Returns the place that the field would have under this label."""
        name, group = field.pattern.template
        return cls(field.ref_using, label.fill(name), label.fill(group or ""))

    @property
    def pattern(self) -> str:
        return names.grouped_pattern(self.name, self.group or None)

    def stored_names(self, field: DRefField[Any]) -> Iterator[list[str]]:
        """Yields pages of the names under which this place has values of the field, in all databases and tenants."""
        backend = backends.get_backend(self.using)
        for move in _moves(field, self, backend):
            yield from ([name for name, _ in page] for page in move.pages(backend))


def record_move(mover: Mover, move: Move) -> None:
    """Records that `dref rename` has run. While old workers write, values under the old names don't prove otherwise."""
    _destination(mover.backend, move.new).update(lambda _: None)
    _destination(mover.origin or mover.backend, move.old).update(lambda _: [mover.backend.params.alias, move.new])


def _destination(backend: Backend, pattern: str) -> JsonRecord:
    """Returns the record of the backend and pattern to which `dref rename` has moved the values of this pattern."""
    return JsonRecord(backend, f"moved/{hashlib.sha256(pattern.encode()).hexdigest()[:24]}", lambda: None)


def missing_step(field: DRefField[Any], old: Place, new: Place) -> str | None:
    """Says what must still bring a field's values from `old` to `new`, in any database or tenant. None if nothing."""
    source = backends.get_backend(old.using)
    target = backends.get_backend(new.using)
    command = f"manage.py dref rename {shlex.quote(old.name)} {field} --from-group {shlex.quote(old.group)}"
    for move in _moves(field, old, source):
        page = next(move.pages(source), None)
        if page is None:
            continue
        if any(_destination(each, move.old).get() == [new.using, move.new] for each in {source, target}):
            continue
        # `dref copy` may have brought the values, or both aliases may name one store. Old workers may have added a few
        # since. But if only a few are there, workers with the new code have written them.
        arrived = sum(reply.data is not None for reply in target.execute([Read(name) for name, _ in page]))
        if source is not target and arrived <= len(page) / 2:
            advice = _advice(f"{command} --from-backend {shlex.quote(old.using)}")
            return f"{advice} If you have copied some values yourself, add --keep." if arrived else advice
        if old.pattern != new.pattern:
            return _advice(command)
    return None


def _advice(command: str) -> str:
    if scopes.current.migrates_each_schema or names.has_own_function():
        return f"Run `{command}` in each tenant."
    return f"Run `{command}`."


def _moves(field: DRefField[Any], old: Place, backend: Backend) -> list[Move]:
    """Returns a move from `old` to the field's present names for each database and tenant."""
    if backend.would_create_store():
        return []
    keys = names.alphabet(field.owner)
    present = field.pattern.under(field.pattern.label)
    spaces = _namespaces(field, Move(old.pattern, present, keys=keys), backend)
    return [Move(space + old.pattern, space + present, keys=keys) for space in sorted(spaces)]


def _namespaces(field: DRefField[Any], move: Move, backend: Backend) -> set[str]:
    if names.has_own_function() and not field.pattern.has_schemas:  # only the stored names tell which tenants exist
        return {"", *_stored_namespaces(move, backend)}
    spaces = {space for _, space in names.namespaces(field.owner)}
    return spaces | scopes.current.namespaces(names.namespace, field.owner)


def _stored_namespaces(move: Move, backend: Backend) -> Iterator[str]:
    regex = move.old_names()
    for page in pages(backend, Scan(limit=1000)):
        for row in page:
            space, end, name = row.name.removesuffix(LEAVING).partition(names.NAMESPACE_END)
            if end and GROUP_SEPARATOR not in space and regex.fullmatch(name):
                yield space + end
