"""The form inputs that edit one ref: one for a simple type, or one per field of a record (such as a dataclass).

Each input carries a digest of the text that it showed. An input that comes back with that text was not edited and is
not parsed, so its value keeps any detail that the text lacks. If the stored value now has another digest, somebody else
has changed it.
"""

import hashlib
import json
from collections.abc import Iterator, Mapping
from datetime import date, time
from typing import Any, Final
from urllib.parse import quote

from django import forms
from django.contrib.admin.widgets import AdminDateWidget, AdminTimeWidget
from django.core.exceptions import ValidationError
from django.forms.utils import pretty_name
from django.utils.datastructures import MultiValueDict
from django.utils.translation import gettext as _
from django.utils.translation import pgettext

from dref_django.core.codecs.scalars import real_class
from dref_django.exceptions import InvalidValue
from dref_django.inputs.lists import Lines, input_for
from dref_django.inputs.reader import read_json, refusals_of
from dref_django.inputs.records import Member, assembled, members_of, parts_of, without_none
from dref_django.inputs.scalars import is_same, needs_area, with_plain_lines
from dref_django.refs.base import UNSET, BaseRef
from dref_django.refs.catalog import json_text
from dref_django.refs.internal import default_of, has_default, value_type_of

MOST_ROWS: Final = 24
"""The maximum height of a text area, in lines."""
_WIDGETS: Final[dict[Any, type[forms.Widget]]] = {
    real_class(date): AdminDateWidget,
    time: AdminTimeWidget,
}


class Input:
    """One form widget, for a ref's value or for the record field at `path`. `value` is UNSET if there is none."""

    def __init__(self, name: str, type_: Any, value: Any, path: tuple[Member, ...] = ()) -> None:
        self.name = "/".join(("", quote(name, safe=""), *(member.attribute for member in path)))
        self.path = path
        self.id = ""
        self.label = " / ".join(str(step.metadata.get("label") or pretty_name(step.attribute)) for step in path)
        self.help_text = path[-1].metadata.get("help_text", "") if path else ""
        self.error = ""
        self.is_contested = False
        self.is_kept = False
        self.value = value
        self._type = type_
        self._scalar = None if type_ is None else input_for(type_)
        self.stored = self.text_of(value)
        """The stored value as the widget's text, or None if it cannot be written as text."""
        self.entered: str | None = None
        self._posted_digest = ""

    @property
    def is_checkbox(self) -> bool:
        return self._scalar is not None and self._scalar.kind is bool and not self._scalar.nullable

    @property
    def is_group(self) -> bool:
        """Whether the input consists of several checkboxes, which have a legend in place of a label."""
        return isinstance(self._scalar, Lines) and self._scalar.has_checkboxes

    @property
    def note(self) -> str:
        """A hint on how to fill in the input, for types whose widget does not make that obvious."""
        return "" if self._scalar is None else self._scalar.help_text

    @property
    def is_json(self) -> bool:
        return self._scalar is None

    @property
    def digest(self) -> str:
        return self._posted_digest or self._digest(self.stored or "")

    @property
    def words(self) -> str:
        return self.in_words(self.value)

    def text_of(self, value: Any) -> str | None:
        if value is UNSET:
            return ""
        if self._scalar is not None:
            return self._scalar.text(value)
        text = json_text(self._type, value)
        return None if text is None else json.dumps(json.loads(text), indent=2, ensure_ascii=False)

    def in_words(self, value: Any) -> str:
        """Returns a value as text for display, not for editing. For example, a choice is shown by its label."""
        text = self.text_of(value)
        if self._scalar is not None and text:
            return self._scalar.words(value)
        return repr(value) if text is None else text

    def _digest(self, text: str) -> str:
        if self.is_checkbox:
            text = "true" if text == "true" else ""
        as_sent = with_plain_lines(text).replace("\0", "\N{REPLACEMENT CHARACTER}")
        return hashlib.sha256(as_sent.encode(errors="replace")).hexdigest()[:16]

    def take(self, posted: Mapping[str, Any]) -> bool:
        """Reads this input from the posted data. Returns whether somebody else changed the value since it was shown."""
        shown = posted.get(f"shown{self.name}")
        if shown is None or self.stored is None:
            return False
        text = self._posted_text(posted)
        if text is not None and self._digest(text) != shown and f"keep{self.name}" not in posted:
            self.entered, self.is_contested = text, shown != self.digest
            if self._digest(text) == self.digest or self._is_entry_equal():
                self.entered, self.is_contested = None, False
                return False
        return bool(shown != self.digest)

    def repeat(self, posted: Mapping[str, Any]) -> None:
        """Makes this input show what was posted, with the posted digest, while the stored value can't be read."""
        self._posted_digest = posted[f"shown{self.name}"]
        self.stored = self._posted_text(posted) or ""
        self.is_kept = f"keep{self.name}" in posted

    def _posted_text(self, posted: Mapping[str, Any]) -> str | None:
        if self.is_checkbox:
            return "true" if self.name in posted else "false"
        text: str | None = self.widget().value_from_datadict(posted, MultiValueDict(), self.name)
        return text

    def _is_entry_equal(self) -> bool:
        """Whether the entered text is only another spelling of the stored value, such as "240m" for 4h."""
        try:
            value = self.read()
            if self.is_json:  # Python finds [1] and [true] equal
                return self.text_of(value) == self.stored
            return is_same(value, self.value)
        except ValidationError:
            return False

    def read(self) -> Any:
        """Parses the entered text, or raises ValidationError. Returns UNSET for an empty field that may be absent."""
        text = self.entered or ("false" if self.is_checkbox else "")
        if self._scalar is not None and self._scalar.kind is str:
            text = text.strip()
        if not text and self.path and self.path[-1].may_be_absent:
            return UNSET
        if self._scalar is not None:
            return self._scalar.read(text, like=self.value)
        try:
            return read_json(self.label or pgettext("dref", "Value"), self._type, text, like=self.value)
        except InvalidValue as error:
            raise ValidationError(str(error)) from error

    def html(self) -> str:
        text = (self.stored or "") if self.entered is None else self.entered
        attrs: dict[str, Any] = {"id": self.id, "aria-describedby": f"{self.id}-notes"}
        if self.help_text:
            attrs["aria-describedby"] = f"{self.id}-help {self.id}-notes"
        if self.error or self.is_contested:
            attrs["aria-invalid"] = "true"
        if self.is_checkbox:
            return forms.CheckboxInput().render(self.name, text == "true", attrs)
        widget = self.widget()
        if isinstance(widget, forms.Textarea) and widget.attrs["rows"] != 1:
            attrs["rows"] = min(max(2, text.count("\n") + 1), MOST_ROWS)
        if isinstance(widget, forms.Select) and text not in dict(widget.choices):
            widget.choices = [(text, text or "---------"), *widget.choices]
        return widget.render(self.name, text, attrs)

    def widget(self) -> forms.Widget:
        if self._scalar is None:
            return forms.Textarea({"class": "dref-json", "spellcheck": "false"})
        if self._scalar.kind is str:  # never an <input>, which drops pasted line breaks
            is_long = any(needs_area(text or "") for text in (self.stored, self.entered))
            return forms.Textarea(None if is_long else {"class": "vTextField dref-line", "rows": 1})
        own = _WIDGETS.get(self._scalar.kind)
        return self._scalar.field.widget if own is None else own()


def form_type(ref: BaseRef[Any], *values: Any) -> Any:
    """Returns the Python type that decides which form inputs edit a ref: its declared type, with one exception.

    An untyped ref gets `list[str]` while its default and `values` are all lists of strings, and not all are empty.
    """
    default = _untyped_default(ref)
    lists = [value for value in (default, *values) if value is not UNSET]
    if default is not UNSET and all(type(value) is list for value in lists):
        item_types = {type(item) for value in lists for item in value}
        if item_types == {str}:
            return list[str]
    return value_type_of(ref)


def refuse_other_kind(ref: BaseRef[Any], value: Any) -> None:
    """Raises `InvalidValue` if an untyped ref's default is a list or a dict, and the entered value is not.

    This applies only to forms. Code may store anything in an untyped ref.
    """
    default = _untyped_default(ref)
    if isinstance(default, list) and not isinstance(value, list):
        raise InvalidValue(_("This value must be a list. Write it in square brackets: [...]"))
    if isinstance(default, dict) and not isinstance(value, dict):
        raise InvalidValue(_('This value must be a dictionary. Write it in braces: {"name": ...}'))


def _untyped_default(ref: BaseRef[Any]) -> Any:
    if not has_default(ref) or value_type_of(ref) is not None:
        return UNSET
    return default_of(ref)


def inputs_for(name: str, type_: Any, value: Any, path: tuple[Member, ...] = ()) -> Iterator[Input]:
    """Yields the form inputs that edit a value: one per field of a record (such as a dataclass), or else a single one.

    A record that may be None or absent gets a single JSON input, since separate inputs could not express that.
    """
    kind, nullable = (None, False) if type_ is None else without_none(type_)
    members = [] if nullable or (path and path[-1].may_be_absent) else members_of(kind)
    if not members:
        yield Input(name, type_, value, path)
    parts = parts_of(kind, value) if members and value is not UNSET and value is not None else {}
    for member in members:
        yield from inputs_for(name, member.type, parts.get(member.attribute, UNSET), (*path, member))


def with_edits(name: str, type_: Any, value: Any, edits: Mapping[tuple[str, ...], Any]) -> Any:
    """Returns `value` with the `edits` applied, which map attribute paths to new values. Raises `InvalidValue`."""
    if () in edits:
        return edits[()]
    kind = without_none(type_)[0]
    parts = {} if value is UNSET or value is None else parts_of(kind, value)
    for member in members_of(kind):
        if inner := {path[1:]: new for path, new in edits.items() if path[0] == member.attribute}:
            parts[member.attribute] = with_edits(name, member.type, parts.get(member.attribute, UNSET), inner)
    with refusals_of(name):
        return assembled(kind, {attribute: part for attribute, part in parts.items() if part is not UNSET})
