"""Renders the hidden input in which a form carries the value that it showed for a ref field."""

import re
from copy import copy
from functools import cache
from typing import Any

from django import forms
from django.db import models
from django.forms.widgets import Input
from django.utils.html import escape
from django.utils.safestring import SafeString

from dref_django.fields import row_state
from dref_django.fields.row_state import Drafted, Edited, Saved, Staged


def hides_value(widget: forms.Widget) -> bool:
    """Whether the widget keeps its value out of the page, as a `PasswordInput` does by default."""
    return isinstance(widget, forms.PasswordInput) and not widget.render_value


def was_withheld(form: forms.BaseForm, name: str) -> bool:
    """Whether the form's data comes from a page that had a marker in place of this field's hidden input."""
    return _marker_name(form, name) in form.data


def reported(form: forms.BaseForm, name: str) -> str | None:
    """Returns the conflict that the form's data says its page has reported for this field, or None."""
    return form.data.get(conflict_name(form, name)) or None


def conflict_name(form: forms.BaseForm, name: str) -> str:
    return f"{form.add_initial_prefix(name)}-conflict"


def _marker_name(form: forms.BaseForm, name: str) -> str:
    return f"{form.add_initial_prefix(name)}-withheld"


class _WithShown(forms.BoundField):
    """A bound field whose `as_widget()` also renders Django's hidden initial input. Wagtail calls only that method."""

    def as_widget(self, widget: Any = None, attrs: Any = None, only_initial: bool = False) -> SafeString:
        html = super().as_widget(widget, attrs, only_initial)
        if only_initial:
            return html
        if was_withheld(self.form, self.name):
            return html + self._marker()
        if not self.field.show_hidden_initial:
            return html
        compared = copy(self)
        row = getattr(self.form, "instance", None)
        state = row_state.state_of(row, self.name) if isinstance(row, models.Model) else None
        if isinstance(state, Drafted):  # the form shows the draft's value, but replaces the stored one
            compared.initial = state.shown
        widget = widget or self.field.widget
        if (hides_value(widget) or _is_masked(self, widget, html)) and _would_reveal_value(compared):
            return html + self._marker()
        if not self.form.is_bound and _is_proposal(self, row):
            return html  # without the hidden input, it is saved like a column
        return html + compared.as_hidden(only_initial=True) + self._conflict()

    def _conflict(self) -> SafeString:
        """Renders the input by which the next Save replaces the value that an error has reported."""
        if not self.form.is_bound:
            return SafeString()
        field: Any = self.field
        conflict = (self.errors and field.conflict) or reported(self.form, self.name)
        if not conflict:
            return SafeString()
        return forms.HiddenInput().render(conflict_name(self.form, self.name), conflict, renderer=self.form.renderer)

    def _marker(self) -> SafeString:
        return forms.HiddenInput().render(_marker_name(self.form, self.name), "1", renderer=self.form.renderer)

    def __str__(self) -> SafeString:
        return self.as_widget()

    __html__ = __str__


def _is_masked(field: forms.BoundField, widget: forms.Widget, html: str) -> bool:
    """Whether the widget has left the value out of its HTML, as one does that shows "****".

    Only text inputs and disabled fields count. Any other widget may have the value in a form that we don't know.
    """
    is_text = isinstance(widget, Input | forms.Textarea) and not isinstance(widget, forms.CheckboxInput)
    if widget.is_hidden or not (is_text or field.field.disabled):
        return False
    text = forms.Widget.format_value(widget, field.value())  # localized, but without the widget's own changes
    return text is not None and not re.search(rf"(?<!\w){re.escape(escape(text))}(?!\w)", html)


def _is_proposal(field: forms.BoundField, row: Any) -> bool:
    """Whether the form shows a value that its stored row doesn't have: one from `initial`, or an unsaved one."""
    if not isinstance(row, models.Model) or row._state.adding:
        return False
    state = row_state.state_of(row, field.name)
    if isinstance(state, Staged | Edited) and not isinstance(state, Saved | Drafted):
        return True
    initial = field.form.initial.get(field.name, field.initial)
    return row_state.is_proposed(row, field.name, field.initial if callable(initial) else initial)


def _would_reveal_value(field: forms.BoundField) -> bool:
    """Whether the field's hidden input would contain a value that the browser has not sent.

    An empty input reveals none, and it lets an untouched form keep a value that is stored later.
    """
    if field.html_initial_name in field.form.data:  # Django repeats what was sent
        return False
    return field.value() not in (None, "")


@cache
def with_shown(base: type[forms.BoundField]) -> type[forms.BoundField]:
    """Returns a subclass of `base` that renders the hidden input."""
    # The form or its renderer may have a bound field class of its own.
    bases = (_WithShown,) if base is forms.BoundField else (base, _WithShown)
    return type(base.__name__, bases, {})
