"""Gives django-import-export a widget for each `DRefField`. Without one, it would import every value as a string."""

import json
import sys
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, partial
from typing import Any, Final

from django.core.exceptions import ValidationError
from django.db import models
from import_export.widgets import CharWidget, Widget

from dref_django.core.codecs.scalars import real_class
from dref_django.core.patches import patch
from dref_django.fields.plain_values import MISFIT
from dref_django.inputs.records import without_none
lazy from dref_django.fields.definitions import DRefField

_COLUMNS: Final[dict[object, str]] = {
    bool: "BooleanField",
    int: "BigIntegerField",
    float: "FloatField",
    Decimal: "DecimalField",
    real_class(date): "DateField",
    time: "TimeField",
    real_class(datetime): "DateTimeField",
    timedelta: "DurationField",
}
"""By a value's type: the kind of column whose widget it gets."""


def field_inspected() -> None:
    """Registers the widgets. The package needn't be an installed app, and may be imported at any time."""
    if resource := getattr(sys.modules["import_export.resources"], "ModelResource", None):
        patch(resource, "get_ref_widget", _widget_method)
        patch(resource, "WIDGETS_MAP", _with_ref_field)


def _widget_method(_: None) -> Any:
    return classmethod(_widget_for)


def _with_ref_field(widgets: dict[str, Any]) -> dict[str, Any]:
    widgets.setdefault("DRefField", "get_ref_widget")
    return widgets


def _widget_for(resource: Any, field: DRefField[Any]) -> Any:
    """Returns the widget class of a column of the same type, or else one for JSON."""
    kind, is_optional = without_none(field.value_type)
    if kind is str:
        return partial(CharWidget, allow_blank=not is_optional)
    if isinstance(kind, type) and real_class(kind) in _COLUMNS:
        column = _COLUMNS[real_class(kind)]
        return _converting(resource.WIDGETS_MAP[column], column)
    return partial(RefWidget, field)


@cache
def _converting(widget: Any, column: str) -> Any:
    """Returns a widget class that also converts as the column does. A workbook's date is a datetime, and a Decimal
    may be NaN."""
    if column not in ("DateField", "DecimalField") or not isinstance(widget, type):  # or a project's own factory
        return widget
    base: Any = widget
    to_python = getattr(models, column)().to_python

    def clean(self: Any, *args: Any, **kwargs: Any) -> Any:
        try:
            return to_python(base.clean(self, *args, **kwargs))
        except ValidationError as error:
            raise ValueError(" ".join(error.messages)) from error  # the package reports it as an invalid cell

    return type(widget.__name__, (widget,), {"clean": clean})


class RefWidget(Widget):  # type: ignore[misc]
    """Writes a value as JSON, and reads it with its type. A string needs quotes only if it looks like JSON."""

    def __init__(self, field: DRefField[Any], **options: Any) -> None:
        super().__init__(**options)
        self._values = field.plain_values

    def clean(self, value: Any, row: Any = None, **kwargs: Any) -> Any:
        if value in (None, ""):
            return None
        try:
            if _begins_like_json(value):
                json.loads(value)  # a field without a type would store a mistyped dict as a string
            return self._values.read(value)
        except MISFIT as error:
            raise ValueError(str(error)) from error  # the package reports it as an invalid cell

    def render(self, value: Any, obj: Any = None, **kwargs: Any) -> str:
        if value is None:
            return ""
        plain = self._values.dumped(value)
        if isinstance(plain, str) and not _begins_like_json(plain):
            return plain
        return json.dumps(plain, ensure_ascii=False)


def _begins_like_json(cell: Any) -> bool:
    return isinstance(cell, str) and cell.lstrip().startswith(("{", "["))
