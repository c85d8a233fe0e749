"""Edits declared refs with the inputs of their types, and saves several of them in one step."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from typing import Any, Final

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest
from django.utils.translation import gettext as _

from dref_django import backends
from dref_django.admin.audit import logger
from dref_django.admin.layout import Layout
from dref_django.core.commands import ABSENT, Data
from dref_django.exceptions import Conflict, CounterOverflow, DRefError, InvalidValue, ValueTooLarge
from dref_django.refs import catalog
from dref_django.refs.base import UNSET, BaseRef
from dref_django.refs.counter import BufferedCounter, Counter
from dref_django.refs.internal import decode_or_fail, default_of, has_default, help_text_of, label_of
from dref_django.refs.transactions import transaction

from .inputs import Input, form_type, inputs_for, refuse_other_kind, with_edits

ATTEMPTS: Final = 3
"""How many times saving a form is attempted, if the stored values keep changing meanwhile."""


def is_counter(ref: BaseRef[Any] | None) -> bool:
    """Whether a form that has reported a conflict may overwrite any version: a busy counter has a new one each time."""
    return isinstance(ref, Counter | BufferedCounter)


class Editor:
    """The part of a form that edits one ref: its inputs, their validation, and the write."""

    def __init__(self, ref: BaseRef[Any], stored: catalog.StoredRef, label: str = "", *, is_for_operator: bool) -> None:
        self.ref = ref
        self.stored = stored
        self._is_for_operator = is_for_operator
        self.label = label_of(ref) or label or stored.label
        self.help_text = help_text_of(ref)
        self.error = ""
        self.resets = False
        self.was_changed_by_another = False
        self._is_reset_contested = False
        self._overwrites = False
        self._data: Data | None = None
        try:
            self._value = decode_or_fail(ref, stored.data)
        except DRefError as error:  # no value, or one that does not fit: the inputs start empty
            self._value = UNSET
            if stored.version:
                self.error = str(error) if is_for_operator else _("The saved value is not valid. Enter a new one.")
        self._type = form_type(ref, self._value)
        self.inputs = list(inputs_for(stored.name, self._type, self._value))
        if not self.is_record:
            self.inputs[0].help_text = self.help_text

    @property
    def is_record(self) -> bool:
        return bool(self.inputs[0].path)

    @property
    def words(self) -> str:
        """The value as text for display. A record (such as a dataclass) has one line per field."""
        return "\n".join(f"{each.label}: {each.words}" if each.path else each.words for each in self.inputs)

    @property
    def may_reset(self) -> bool:
        return self.resets or (has_default(self.ref) and self.stored.version != ABSENT)

    def rows(self) -> list[tuple[Input, str | None]]:
        """Returns each input together with the display text of its default, or with None if the ref has no default."""
        if not has_default(self.ref):
            return [(each, None) for each in self.inputs]
        defaults = inputs_for(self.stored.name, self._type, default_of(self.ref))
        return [(each, each.in_words(default.value)) for each, default in zip(self.inputs, defaults, strict=True)]

    @property
    def is_edited(self) -> bool:
        return self.resets or any(each.entered is not None for each in self.inputs)

    @property
    def is_contested(self) -> bool:
        return self._is_reset_contested or any(each.is_contested for each in self.inputs)

    @property
    def next_save_overwrites(self) -> bool:
        return self._overwrites or (self.is_contested and is_counter(self.ref))

    @property
    def has_errors(self) -> bool:
        return self.is_edited and bool(self.error or any(each.error for each in self.inputs))

    def is_in(self, posted: Mapping[str, Any]) -> bool:
        """Whether the posted form data includes anything that `take` reads: this ref's inputs or its reset checkbox."""
        return f"reset:{self.stored.name}" in posted or any(f"shown{each.name}" in posted for each in self.inputs)

    def take(self, posted: Mapping[str, Any]) -> None:
        """Reads this ref's edits from the posted form data, and validates them."""
        self.was_changed_by_another = any([each.take(posted) for each in self.inputs])  # noqa: C419 -- all take
        self.resets = self.may_reset and f"reset:{self.stored.name}" in posted
        self._overwrites = self.is_edited and is_counter(self.ref) and f"overwrite:{self.stored.name}" in posted
        if self._overwrites:
            self.was_changed_by_another = False
            self.inputs[0].is_contested = False
        if self.is_edited:
            self.error = ""
        if not self.resets:
            self._read()
        elif any(each.entered is not None for each in self.inputs):
            self.error = _("Either edit this value or reset it, not both.")
        elif self.was_changed_by_another:
            self._is_reset_contested, self.error = True, _("Somebody else has changed this value in the meantime.")

    def repeat(self, posted: Mapping[str, Any]) -> None:
        """Makes the form show this ref's posted data again, so that it sends the same. See `Input.repeat`."""
        self.resets = f"reset:{self.stored.name}" in posted
        self._overwrites = f"overwrite:{self.stored.name}" in posted
        for each in self.inputs:
            if f"shown{each.name}" in posted:
                each.repeat(posted)
            else:
                each.stored = None
                each.value = UNSET

    def _read(self) -> None:
        edits = {}
        for each in self.inputs:
            is_missing = each.value is UNSET and all(member.required for member in each.path)
            if each.entered is not None or (is_missing and self.is_edited):
                try:
                    edits[tuple(member.attribute for member in each.path)] = each.read()
                except ValidationError as error:
                    each.error = " ".join(error.messages)
        if edits and not self.has_errors:
            name = self.stored.label
            try:
                value = with_edits(name, self._type, self._value, edits)
                refuse_other_kind(self.ref, value)
                self._data = catalog.validated(self.stored.name, value, using=self.stored.using)
            except (CounterOverflow, InvalidValue, ValueTooLarge) as error:
                text = str(error).removeprefix(f"{name}: ")
                if isinstance(error, CounterOverflow | ValueTooLarge) and not self._is_for_operator:
                    text = _("This value is too large to be stored.")
                (self if self.is_record else self.inputs[0]).error = text

    def trace(self) -> str:
        """Returns the message for the admin's log. It contains no values, since they may be secrets."""
        if self.resets:
            return "Reset to its default"
        what = f"Changed from version {self.stored.version}" if self.stored.version else "Set for the first time"
        fields = [each.label for each in self.inputs if each.path and each.entered is not None]
        return f"{what}: {', '.join(fields)}" if fields else what

    def outcome(self) -> str:
        """Returns the success message that the user sees after saving."""
        if self.resets:
            return _("“%(name)s” was reset to its default.") % {"name": self.label}
        return _("The value of %(name)s was changed.") % {"name": self.label}

    def write(self) -> None:
        """Stores the edited value, or deletes it for a reset. Raises `Conflict` if it changed since it was read."""
        name, using = self.stored.name, self.stored.using
        version = None if self._overwrites else self.stored.version
        if self._data is None:
            is_done = catalog.remove(name, expect=version, using=using)
        else:
            is_done = catalog.put(name, self._data, expect=version, using=using) is None
        if not is_done:
            raise Conflict(f"{self.stored.label!r} was changed meanwhile")


class Sheet:
    """A form that edits one or more refs of a backend. `refs` pairs each ref with a fallback label.

    With `unsaved`, the data of a POST that has failed, it shows that data again and doesn't use the backend.
    """

    def __init__(
        self, refs: Sequence[tuple[BaseRef[Any], str]], layout: Layout, unsaved: Mapping[str, Any] | None = None
    ) -> None:
        self._refs = refs
        self._frame = layout
        self._using = layout.using
        self.editors: list[Editor]
        if unsaved is None:
            self._load()
            return
        self._build([catalog.StoredRef(ref.name, ABSENT, 0, None, None, self._using) for ref, _label in refs])
        self.editors = [editor for editor in self.editors if editor.is_in(unsaved)]
        for editor in self.editors:
            editor.repeat(unsaved)

    def _load(self) -> None:
        self._build(catalog.find_all([ref.name for ref, _label in self._refs], using=self._using))

    def _build(self, stored: Sequence[catalog.StoredRef]) -> None:
        self.editors = []
        self.broken: dict[str, str] = {}
        """The error message, by label, of each ref that is left out of the form because its declaration is wrong."""
        for (ref, label), found in zip(self._refs, stored, strict=True):
            try:
                editor = Editor(ref, found, label, is_for_operator=self._frame.is_inspector)
                editor.rows()  # evaluates the default, which may be a function of the project that raises
            except Exception as error:
                logger.exception("dref: %r is left out of the admin's form; see `manage.py check`", ref.name)
                self.broken[label_of(ref) or label] = str(error)
            else:
                self.editors.append(editor)
        for place, each in enumerate(self._inputs()):
            each.id = f"dref-value-{place}" if place else "dref-value"

    def _inputs(self) -> list[Input]:
        return [each for editor in self.editors for each in editor.inputs]

    @property
    def has_calendar(self) -> bool:
        return any(str(each.widget().media) for each in self._inputs())

    @property
    def is_contested(self) -> bool:
        return any(editor.is_contested for editor in self.editors)

    @property
    def has_errors(self) -> bool:
        return any(editor.has_errors for editor in self.editors)

    def save(self, request: HttpRequest) -> bool:
        """Saves the edits in the POST data. Returns False if the form must be shown again, with errors or conflicts."""
        for attempt in range(1, ATTEMPTS + 1):
            for editor in self.editors:
                editor.take(request.POST)
            if self.is_contested or self.has_errors:
                return False
            try:
                self._write()
                break
            except Conflict:
                if attempt == ATTEMPTS:
                    raise
                self._load()
        self._report(str(request.user.get_username()))
        return True

    def _report(self, user: str) -> None:
        """Says in one message what was saved, and which values others have changed since the form was shown."""
        action = self._frame.current_action
        changed = [editor for editor in self.editors if editor.was_changed_by_another]
        last = catalog.last_changes([editor.stored.name for editor in changed], using=self._using)
        own = {name for name, change in last.items() if change.actor == user}  # as after a double click
        kept = [editor.label for editor in changed if editor.is_edited or editor.stored.name not in own]
        sentences = action.so_far or [_("Nothing was changed.")]
        if kept:
            text = _("Somebody else has changed %(names)s in the meantime. Their changes were kept.")
            sentences = [*sentences, text % {"names": ", ".join(kept)}]
        if action.so_far:
            action.done(" ".join(sentences))
        else:
            action.not_done(" ".join(sentences), messages.WARNING if kept else messages.INFO)

    def _write(self) -> None:
        """Writes the edited refs in one transaction; on a Redis Cluster, in one transaction per hash tag."""
        backend = backends.get_backend(self._using)
        slots = defaultdict(list)
        for editor in self.editors:
            if editor.is_edited:
                slots[backend.slot(editor.stored.name)].append(editor)
        for editors in slots.values():
            with ExitStack() as stack:
                for editor in editors:
                    stack.enter_context(self._frame.changing(editor.stored.name, editor.label, editor.trace()))
                # Outside a transaction, the write itself retries until it gets between a busy counter's increments.
                if len(editors) > 1 or not editors[0].next_save_overwrites:
                    stack.enter_context(transaction(using=self._using))
                for editor in editors:
                    editor.write()
            self._frame.current_action.so_far += [editor.outcome() for editor in editors]
