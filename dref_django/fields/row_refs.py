"""The ref of one row, `article.views`, and the descriptor on the model class, `Article.views`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, cast

from django.core.validators import EMPTY_VALUES
from django.db import models, router
from django.utils.html import escape

from dref_django.backends.base import Backend
from dref_django.backends.recipes import Executor, Flow
from dref_django.core.codecs import Schema
from dref_django.core.commands import Add, Data, Delete, Read, Reply, Write
from dref_django.exceptions import DRefError
from dref_django.refs.base import BaseRef
from dref_django.refs.counter import Counter
from dref_django.refs.in_templates import Called, last_called, takes_refs
from dref_django.refs.on_commit import CounterOnCommit, FlagOnCommit, OnCommit
from dref_django.refs.ref import DRef
from dref_django.rollouts.flag import Flag

from . import row_state
from .integrations import snapshots
from .lifecycle import early_writes, saving
from .lifecycle.uncommitted import Uncommitted
from .row_state import Edited, Loaded, Staged, UnsavedRow

if TYPE_CHECKING:
    from .definitions import DRefField

T = TypeVar("T")
V = TypeVar("V")
R_co = TypeVar("R_co", covariant=True)


class RowRef(DRef[T]):
    """A ref that belongs to a field of one row.

    With an instance, templates and f-strings show its value: the staged one, else the one that `with_refs` has loaded,
    else one that is read now. `get()` and the other operations always use the back end. They raise `UnsavedRow` while
    the row is not in the database.
    """

    def __init__(self, field: DRefField[T], alias: str | None, pk: Any, row: models.Model | None = None) -> None:
        BaseRef.__init__(
            self, None, field.ref_default, type=field.ref_type, using=field.ref_using, codec=field.ref_codec
        )
        self._field = field
        self._alias = alias
        self._pk = pk
        self._row = row

    @property
    def name(self) -> str:
        if self._given_name is None:
            if self._is_unsaved():
                raise UnsavedRow(
                    f"{self!r} belongs to a row that is not in the database. Save it first; until then assign the "
                    f"value ({self._field.name} = ...), which save() writes. For a row that you have not loaded: "
                    f"{self._field.owner.__name__}.{self._field.name}.at(pk=...)."
                )
            self._given_name = self._field.pattern.name(self._pk, self.database)
        return self._given_name

    @property
    def database(self) -> str:
        """The alias of the database that the row is written to."""
        if self._alias is None:
            self._alias = self._field.database_of(self._row)
        return self._alias

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._field.name!r} of {self._field.owner._meta.label} {self._pk!r}>"

    def __eq__(self, other: object) -> bool:
        """Allows the comparison with `EMPTY_VALUES` that the admin makes; other values are still refused."""
        if any(other is empty for empty in EMPTY_VALUES):
            return False
        return super().__eq__(other)

    __hash__ = DRef.__hash__

    def __reduce__(self) -> Any:
        raise TypeError(f"{self!r} cannot be pickled: take its value, or its row.")

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        """A ref names a value and holds none, so that there is nothing to copy."""
        return self

    _in_template = False

    @property
    def do_not_call_in_templates(self) -> bool:
        """Only a template reads this attribute, and it calls the ref right afterwards."""
        self._in_template = True
        return takes_refs.get()

    def __call__(self) -> T | None:
        """Returns `loaded`, for packages that call each callable attribute of a row. Templates see a normal ref."""
        if not self._in_template:
            return self.loaded
        note = self._note_of_row()
        if type(note) is Loaded:  # fast path: a list shows this for every row
            try:
                value = self._field.decode(note.data)
            except DRefError:
                return super().__call__()  # logs it
            last_called.set(Called(self, value))
            return value
        return super().__call__()

    # --- what the instance shows --------------------------------------------------------------------------------

    @property
    def is_loaded(self) -> bool:
        """Whether `loaded` needs no round trip."""
        return self._note_of_row() is not None or self._is_unsaved()

    @property
    def is_assigned(self) -> bool:
        """Whether `loaded` is a value that waits for `save()`; the default of a new row is one, too."""
        return isinstance(self._note_of_row(), Staged | Edited) or self._is_unsaved()

    @property
    def loaded(self) -> T:
        """The value that is staged, else the one that `with_refs` has loaded, else the one that is read now.

        The default (None without one) where there is no value, also for a row that is not saved yet.
        """
        note = self._note_of_row()
        if isinstance(note, Loaded):
            return self._field.decode(note.data)
        if note is not None:
            return cast("T", note.value)
        return self._field.decode(None) if self._is_unsaved() else self._run(self._now())

    async def aloaded(self) -> T:
        """`loaded`, reading asynchronously."""
        return self.loaded if self.is_loaded else await self._arun(self._now())

    def __str__(self) -> str:
        value = self.loaded
        return "" if value is None else str(value)

    def __html__(self) -> str:
        return escape(str(self))

    def __format__(self, spec: str) -> str:
        return format(self.loaded, spec) if spec else str(self)

    def _make_schema(self, backend: Backend) -> Schema:
        return self._field._stored()  # made once for all rows

    def _choices(self) -> Iterable[tuple[Any, Any]]:
        return self._field.flatchoices

    def _now(self) -> Flow[T]:
        reply: Reply = yield Read(self.name)
        self._note(reply.version, reply.data, reply.left)
        return self._decode(self.name, reply.data)

    def _staged_edit(self, shown: T, value: T) -> Flow[Staged | None]:
        """Returns the write that replaces `shown`, or None if the stored value is no longer `shown`."""
        reply: Reply = yield Read(self.name)
        is_same = self._decode(self.name, reply.data) == shown
        return Staged(value, reply.expected_version, reply.data) if is_same else None

    def _change(self, command: Write | Add | Delete, history: int = 0) -> Flow[Reply]:
        if isinstance(self._note_of_row(), Staged):
            raise UnsavedRow(
                f"{self!r} was assigned a value that is not written yet and would replace this change. It is written "
                "when the save() of the row commits; on_commit() changes it after that."
            )
        reply = yield from super()._change(command, history)
        if self._row is None:
            early_writes.note_write(self._bind().backend, command, reply)
        return reply

    def _waiting(self) -> saving.Task | None:
        """What the commit of the caller's transaction will do to this ref. A deleted row keeps its value until then."""
        if not saving.is_any_waiting() or self._is_unsaved():
            return None
        task = saving.waiting(self._using, self.name)
        if task is None or task.row is None:
            return None
        is_edit = task.staged is not None and task.staged.expect is not None  # a compare-and-set replaces no change
        return None if is_edit else task

    def _executor(self) -> Executor:
        executor, task = super()._executor(), self._waiting()
        if task is None:
            return executor
        return Uncommitted(executor, task, repr(self), shown=self._row is not None or task.staged is None)

    def _peek(self, in_loop: bool = False) -> Flow[T]:
        return super()._peek(in_loop) if self._waiting() is None else self._now()

    def _is_unsaved(self) -> bool:
        row: Any = self._row
        return row is not None and (row._state.adding or not row._is_pk_set())

    def _note_of_row(self) -> row_state.Note | None:
        if self._row is None:
            return None
        note = row_state.note_of(self._row, self._field.name)
        if type(note) is not Loaded:
            return note
        is_outdated = self._row._state.adding or note.key != row_state.key_of(self._row) or self._waiting()
        return None if is_outdated else note

    def _note(self, version: int, data: Data | None, left: int | None) -> None:
        """Also replaces the row's loaded value with the one that was read or written, unless the row's is newer."""
        if self._waiting():
            return  # uncommitted values must not enter the near cache
        super()._note(version, data, left)
        note = self._note_of_row()
        if self._row is None or not isinstance(note, Loaded) or version < note.version:
            return
        if not self._bind().in_transaction():
            row_state.put(self._row, self._field.name, Loaded(row_state.key_of(self._row), version, data))

    # --- with the row's database --------------------------------------------------------------------------------

    def on_commit(self, using: str | None = None, *, robust: bool = False) -> OnCommit[T]:
        """Like `DRef.on_commit()`, but `using` defaults to the row's own database."""
        return OnCommit(self, using or self.database, robust)


class RowCounter(RowRef[int], Counter):
    def on_commit(self, using: str | None = None, *, robust: bool = False) -> CounterOnCommit:
        return CounterOnCommit(self, using or self.database, robust)


class RowFlag(RowRef[bool], Flag):
    can_roll_out = False

    def on_commit(self, using: str | None = None, *, robust: bool = False) -> FlagOnCommit:
        return FlagOnCommit(self, using or self.database, robust)


class FieldRefs(Generic[R_co]):
    """The descriptor of a ref field, `Article.views`. On an instance it returns the row's ref."""

    def __init__(self, field: DRefField[Any], model: type[models.Model]) -> None:
        self.field = field
        self.model = model

    def __repr__(self) -> str:
        return f"<refs of {self.model._meta.label}.{self.field.name}>"

    def at(self, pk: Any, *, using: str | None = None) -> R_co:
        """Returns the ref of the row with that primary key. Does not load the row or check that it exists.

        `using`: the alias of the row's database; None: the one that rows of this model are written to.
        """
        alias = using or router.db_for_write(self.model)
        return cast("R_co", self.field.ref_class(self.field, alias, pk))

    def __get__(self, row: models.Model | None, owner: type[models.Model]) -> Any:
        return self if row is None else self.field.ref_class(self.field, None, row.pk, row)

    def __set__(self, row: models.Model, value: Any) -> None:
        """Stages the value. Raises `InvalidValue` at once for one that the field cannot hold."""
        is_of_field = isinstance(value, RowRef) and value._field.pattern is self.field.pattern
        # Django's full_clean() assigns the ref back. Packages copy a row by passing its attributes to the constructor.
        if not (is_of_field and (value._row is row or row._state.adding)):
            snapshots.assign(self.field, row, value)
