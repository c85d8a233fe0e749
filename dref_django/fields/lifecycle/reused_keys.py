"""Clears a former row's values when a new row reuses its key: after `flush`, a restore or a rollback.

It runs within the transaction of the INSERT. No other process can see the row yet, so a value found is the row's own
only if it was written ahead; see `early_writes.py`.
"""

from __future__ import annotations

import logging
import time
import weakref
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import connections, models, transaction

from dref_django import backends
from dref_django.backends.base import Backend
from dref_django.backends.recipes import new_idempotency_key
from dref_django.core.commands import Delete, Read
from dref_django.core.hooks.transaction_end import open_transactions
from dref_django.exceptions import DRefError, InvalidName
from dref_django.fields import names
from dref_django.fields.databases import aliases, ownership
from dref_django.fields.registry import ref_fields

from . import early_writes, orphans, saving
from .saving import Task

if TYPE_CHECKING:
    from dref_django.fields.definitions import DRefField

logger = logging.getLogger("dref_django")

READS: Final = 1000
"""Refs that are read in one round trip."""
PAUSE: Final = 10.0
"""Seconds for which new rows do not wait for a backend again after it has failed."""


@dataclass
class _Known:
    """What this process knows of one backend."""

    seen: set[tuple[str, str]] = field(default_factory=set)
    """Aliases and namespaces whose first sight is recorded."""
    away_until: float = 0.0


_known: weakref.WeakKeyDictionary[Backend, _Known] = weakref.WeakKeyDictionary()


def own_fields(model: type[models.Model]) -> list[DRefField[Any]]:
    """The ref fields of the model's own table, without those of its parents' tables."""
    return [each for each in ref_fields(model) if each.owner is model._meta.concrete_model]


@dataclass
class NewRows:
    """Rows that were just inserted into one table."""

    model: type[models.Model]
    alias: str
    rows: Mapping[Any, models.Model]
    """By primary key."""
    may_roll_back: bool
    """The caller's transaction may have removed the former rows by raw SQL, and a rollback would bring them back."""
    confirm: Callable[[Collection[Any]], Collection[Any]] = set
    """Of some keys, those whose rows were surely not inserted by another process."""
    given: Collection[Any] = ()
    """The keys that the program has chosen, and so could use before the rows existed."""
    is_fixture: bool = False

    def clear(self) -> None:
        """Does not fail for a backend that is away: a row can be created without it."""
        fields = own_fields(self.model)
        for using in {each.ref_using for each in fields} if self.rows else ():
            backend = backends.get_backend(using)
            known = _known.setdefault(backend, _Known())
            there = [each for each in fields if each.ref_using == using]
            tasks = self._tasks(there)
            if time.monotonic() < known.away_until:
                continue
            try:
                self._delete(there[0], self._stored(backend, tasks), known)
            except (DRefError, ImproperlyConfigured) as error:
                if backend.is_joined():
                    raise
                known.away_until = time.monotonic() + PAUSE
                logger.warning(
                    "dref: for %g s, a new row that reuses a key may show the values of the former row: %s",
                    PAUSE, error,
                )  # fmt: skip

    def _tasks(self, fields: list[DRefField[Any]]) -> list[tuple[Any, Task]]:
        """The deletion of each ref, with the key of its row."""
        tasks = []
        for pk, row in self.rows.items():
            for each in fields:
                with suppress(InvalidName):  # then nothing is stored, and the ref raises when it is used
                    command = Delete(each.pattern.name(pk, self.alias), op=new_idempotency_key())
                    if (former := saving.waiting(each.ref_using, command.name)) is None:
                        tasks.append((pk, Task(each.ref_using, command, row, leftover=True)))
                    else:  # this transaction has deleted the former row, which needs its value after a rollback
                        saving.at_commit(self.alias, Task(each.ref_using, command, row, guard=former.guard))
        return tasks

    def _stored(self, backend: Backend, tasks: list[tuple[Any, Task]]) -> list[tuple[Any, Task]]:
        """The tasks for which a former row has left a value."""
        found, early = [], []
        with ExitStack() as stack:
            if ownership.alias_of(backend) == self.alias and connections[self.alias] in open_transactions():
                # On Django's connection: behind a full pooler, a transaction would wait for a second one in vain.
                stack.enter_context(transaction.atomic(self.alias))
                stack.enter_context(backend.joined())
            for start in range(0, len(tasks), READS):
                part = tasks[start : start + READS]
                reads = [Read(task.command.name) for _, task in part]
                replies = backend.execute(reads, timeout=backend.params.timeout / 2)  # others wait for our locks
                for (pk, task), reply in zip(part, replies, strict=True):
                    if reply.data is None:
                        continue
                    if pk in self.given and early_writes.is_early(
                        backend, task.command.name, pk, reply.version, is_fixture=self.is_fixture
                    ):
                        early.append(task.command.name)
                    else:
                        found.append((pk, task))
        early_writes.note_rows(backend, {task.command.name for _, task in tasks}.difference(early))
        if early:  # after a rollback they still wait for their rows
            transaction.on_commit(partial(early_writes.note_rows, backend, early), self.alias)
        return found

    def _delete(self, first: DRefField[Any], found: list[tuple[Any, Task]], known: _Known) -> None:
        place = self.alias, names.namespace(first.owner, self.alias)
        if not found and place in known.seen:
            return
        owner = ownership.Ownership(first, self.alias).other_owner(
            lambda: ownership.has_rows(self.alias, self.model, len(self.rows))
        )
        known.seen.add(place)
        dead = self._not_elsewhere(first, set(self.confirm({pk for pk, _ in found}))) if found else set()
        tasks = [task for pk, task in found if pk in dead]
        if not tasks:
            return
        if owner is not None:
            text = "dref: a new row of %s shares the value %r with %s. %s"
            logger.warning(text, self.model._meta.label, tasks[0].command.name, owner, ownership.ADVICE)
            return
        text = "dref: clearing %d values that were stored before their rows of %s were inserted, such as %r"
        logger.warning(text, len(tasks), self.model._meta.label, tasks[0].command.name)
        if self.may_roll_back and not backends.get_backend(first.ref_using).is_joined():
            saving.delete_first_at_commit(self.alias, tasks)
        else:
            saving.apply(tasks)

    def _not_elsewhere(self, first: DRefField[Any], keys: set[Any]) -> set[Any]:
        """DREF_FIELD_NAMESPACE may give several databases one namespace, so that rows can move between them."""
        prefix, own = first.pattern.prefix(self.alias), aliases.same_database(self.alias)
        others = [alias for alias in connections if alias not in own and first.pattern.prefix(alias) == prefix]
        for databases in orphans.databases_of(first, others) if others else ():
            for alias in databases:
                keys -= orphans.existing(first.owner._base_manager.using(alias), keys)
        return keys
