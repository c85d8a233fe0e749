"""Gives a ref field's form input the widget that the admin, or its theme, uses for a similar normal field."""

from collections.abc import Callable
from typing import Any, Final

from django import forms
from django.db import models

from .forms import RefFormField, without_extremes

_COLUMNS: Final[dict[type[forms.Widget], type[models.Field[Any, Any]]]] = {
    forms.CheckboxInput: models.BooleanField,
    forms.NumberInput: models.BigIntegerField,
    forms.DateInput: models.DateField,
    forms.TimeInput: models.TimeField,
    forms.DateTimeInput: models.CharField,  # the admin would split a DateTimeField into two inputs
    forms.TextInput: models.CharField,  # also amounts, which are typed in the user's language
    forms.Textarea: models.TextField,
    forms.Select: models.CharField,
}


def theme(field: RefFormField, column_input: Callable[[models.Field[Any, Any]], Any]) -> None:
    """Styles a default widget as the admin does. `column_input` makes the admin's form field for a model field."""
    own = field.widget
    column_class = _COLUMNS.get(type(own))
    if column_class is None or field.has_chosen_widget:
        return
    choices = list(own.choices) if isinstance(own, forms.Select) else None
    themed = column_input(column_class(name=field.ref_field.name, choices=choices)).widget
    if isinstance(own, forms.Textarea):  # an editor of rich text would spoil JSON and lists
        own.attrs.setdefault("class", themed.attrs.get("class", ""))
        return
    themed.attrs = own.attrs | without_extremes(own, themed.attrs)
    themed.is_required = own.is_required
    if choices is not None:
        themed.choices = choices
    field.widget = themed
