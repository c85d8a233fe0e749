"""Renders the hidden input in which a form carries the value that it showed for a ref field."""

from __future__ import annotations

from copy import copy
from functools import cache
from typing import Any

from django import forms
from django.db import models
from django.utils.safestring import SafeString

from . import row_state
from .row_state import Drafted


def hides_value(widget: forms.Widget) -> bool:
    """Whether the widget keeps its value out of the page, as a `PasswordInput` does by default."""
    return isinstance(widget, forms.PasswordInput) and not widget.render_value


def was_withheld(form: forms.BaseForm, name: str) -> bool:
    """Whether the form's data comes from a page that had a marker in place of this field's hidden input."""
    return _marker_name(form, name) in form.data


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
        if hides_value(widget or self.field.widget) and _would_reveal_value(compared):
            return html + self._marker()
        return html + compared.as_hidden(only_initial=True)

    def _marker(self) -> SafeString:
        return forms.HiddenInput().render(_marker_name(self.form, self.name), "1", renderer=self.form.renderer)

    def __str__(self) -> SafeString:
        return self.as_widget()

    __html__ = __str__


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
