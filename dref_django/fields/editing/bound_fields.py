"""Renders the inputs in which a form carries what it showed for a ref field, and how a conflict is resolved."""

import re
from copy import copy
from functools import cache
from typing import Any, Final

from django import forms
from django.db import models
from django.forms.widgets import Input
from django.utils.crypto import constant_time_compare, salted_hmac
from django.utils.html import escape, format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from dref_django.fields import row_state
from dref_django.fields.row_state import Drafted, Edited, Saved, Staged

_ROW_NUMBER: Final = re.compile(r"-\d+$")
"""Ends the prefix of a form in a formset."""


def hides_value(widget: forms.Widget) -> bool:
    """Whether the widget keeps its value out of the page, as a `PasswordInput` does by default."""
    return isinstance(widget, forms.PasswordInput) and not widget.render_value


def was_withheld(form: forms.BaseForm, name: str) -> bool:
    """Whether the form's data comes from a page that had a marker in place of this field's hidden input."""
    return _marker_name(form, name) in form.data


def reported(form: forms.BaseForm, name: str) -> str:
    """Returns the conflict that the form's data says its page has reported for this field, or an empty string."""
    return str(form.data.get(conflict_name(form, name)) or "")


def is_kept(form: forms.BaseForm, name: str) -> bool:
    """Whether the user has selected "Keep the other value" for this field."""
    return bool(form.data.get(_keep_name(form, name)))


def may_quote(form: forms.BaseForm, field: Any, stored: Any) -> bool:
    """Whether the submitted page showed this field's value openly, and its widget would show `stored` too."""
    name = field.ref_field.name
    if name not in form.fields or not _has_proof(form[name]) or _is_proposal(form[name], _row_of(form)):
        return False
    value = field.prepare_value(stored)
    html = field.widget.render(form[name].html_name, value, {"id": form[name].auto_id}, renderer=form.renderer)
    return not _is_masked(field, value, field.widget, html)


def _proof(field: forms.BoundField) -> tuple[str, str]:
    """Returns the name and the signed value of the hidden input which proves that a page showed a value openly.

    A view may mask a value on GET only, and anybody can add `initial-<name>` to a POST to provoke a conflict.
    A formset has one proof for all rows, because each input counts toward `DATA_UPLOAD_MAX_NUMBER_FIELDS`.
    """
    form: Any = field.form
    prefix, is_in_formset = _ROW_NUMBER.subn("", form.prefix or "")
    scope = prefix if is_in_formset else form.instance.pk
    signed = f"{form.instance._meta.label}.{field.name} {is_in_formset} {scope}"
    signature = salted_hmac("dref_django.fields.editing", signed, algorithm="sha256").hexdigest()
    return "-".join(filter(None, ["initial", prefix, field.name, "open"])), signature


def _has_proof(field: forms.BoundField) -> bool:
    name, signature = _proof(field)
    return constant_time_compare(field.form.data.get(name, ""), signature)


def _row_of(form: forms.BaseForm) -> models.Model | None:
    """Returns the stored row that the form edits, or None."""
    row = getattr(form, "instance", None)
    return row if isinstance(row, models.Model) and not row._state.adding else None


def _keep_name(form: forms.BaseForm, name: str) -> str:
    return f"{form.add_initial_prefix(name)}-keep"


def conflict_name(form: forms.BaseForm, name: str) -> str:
    return f"{form.add_initial_prefix(name)}-conflict"


def _marker_name(form: forms.BaseForm, name: str) -> str:
    return f"{form.add_initial_prefix(name)}-withheld"


class _WithShown(forms.BoundField):
    """A bound field whose `as_widget()` also renders Django's hidden initial input. Wagtail calls only that method."""

    def build_widget_attrs(self, attrs: Any, widget: Any = None) -> Any:
        attrs = super().build_widget_attrs(attrs, widget)
        widget = widget or self.field.widget
        if _row_of(self.form) is not None and not widget.is_hidden and "autocomplete" not in widget.attrs:
            # After Back or a reload, a browser would restore an old entry beside a new hidden input: a false edit.
            attrs.setdefault("autocomplete", "off")
        return attrs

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
        is_hidden = hides_value(widget) or _is_masked(self.field, self.value(), widget, html)
        if is_hidden and _would_reveal_value(compared):
            return html + self._marker()
        if not self.form.is_bound and _is_proposal(self, row):
            return html  # without the hidden input, it is saved like a column
        html += compared.as_hidden(only_initial=True)
        if not is_hidden and self._needs_proof():
            html += forms.HiddenInput().render(*_proof(self), renderer=self.form.renderer)
        return html + self._conflict()

    def _needs_proof(self) -> bool:
        is_always_quoted = isinstance(self.field, forms.IntegerField | forms.BooleanField | forms.ChoiceField)
        number = _ROW_NUMBER.search(self.form.prefix or "")
        is_later_row = number is not None and number[0] != "-0"
        if is_always_quoted or is_later_row or _row_of(self.form) is None:
            return False
        return not self.form.is_bound or _has_proof(self)

    def _conflict(self) -> SafeString:
        """Renders the inputs by which the next Save replaces or keeps the value that an error has reported."""
        if not self.form.is_bound:
            return SafeString()
        field: Any = self.field
        conflict = (self.errors and field.conflict) or reported(self.form, self.name)
        if not conflict:
            return SafeString()
        form = self.form
        return format_html(
            '{} <label class="dref-keep nowrap">{} {}</label>',
            forms.HiddenInput().render(conflict_name(form, self.name), conflict, renderer=form.renderer),
            forms.CheckboxInput({"autocomplete": "off"}).render(
                _keep_name(form, self.name), is_kept(form, self.name), renderer=form.renderer
            ),
            _("Keep the other value"),
        )

    def _marker(self) -> SafeString:
        return forms.HiddenInput().render(_marker_name(self.form, self.name), "1", renderer=self.form.renderer)

    def __str__(self) -> SafeString:
        return self.as_widget()

    __html__ = __str__


def _is_masked(field: forms.Field, value: Any, widget: forms.Widget, html: str) -> bool:
    """Whether the widget has left the value out of its HTML, as one does that shows "****".

    Only text inputs and disabled fields count. Any other widget may have the value in a form that we don't know.
    """
    is_text = isinstance(widget, Input | forms.Textarea) and not isinstance(widget, forms.CheckboxInput)
    if widget.is_hidden or not (is_text or field.disabled):
        return False
    text = forms.Widget.format_value(widget, value)  # localized, but without the widget's own changes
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
