"""`DRefAdminMixin`: lists of the admin that read their refs in one round trip."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.db import models
from django.http import HttpRequest

from .definitions import DRefField, DRefFlagField
from .forms import RefFormField
from .querysets import prefetch_refs
from .registry import ref_fields
from .themes import theme

if TYPE_CHECKING:
    from django.contrib.admin.views.main import ChangeList

    _Admin = admin.ModelAdmin[Any]
else:
    _Admin = object


class _RefColumns(_Admin):
    """`class ArticleAdmin(DRefAdminMixin, admin.ModelAdmin)`, for ref fields in `list_display`.

    They cost one round trip per page, look as Django's own fields do, and offer sorting only where they have a column.
    In forms they get the widgets that the admin's theme has for columns.
    """

    def get_list_display(self, request: HttpRequest) -> Any:
        fields = {field.name: field for field in ref_fields(self.model) if field.name not in self.list_editable}
        return [_column(fields[item]) if item in fields else item for item in super().get_list_display(request)]

    def get_list_display_links(self, request: HttpRequest, list_display: Any) -> Any:
        links = super().get_list_display_links(request, list_display)
        fields = {field.name: field for field in ref_fields(self.model)}
        return links and [_column(fields[item]) if item in fields else item for item in links]

    def get_sortable_by(self, request: HttpRequest) -> Any:
        without_column = {field.name for field in ref_fields(self.model) if field.columns is None}
        return [item for item in super().get_sortable_by(request) if item not in without_column]

    def formfield_for_dbfield(self, db_field: Any, request: HttpRequest, **kwargs: Any) -> Any:
        field = super().formfield_for_dbfield(db_field, request, **kwargs)
        if isinstance(field, RefFormField) and "widget" not in kwargs:
            theme(field, partial(super().formfield_for_dbfield, request=request))
        return field

    def get_changelist_instance(self, request: HttpRequest) -> ChangeList:
        changes = super().get_changelist_instance(request)
        listed = {getattr(item, "__name__", item) for item in changes.list_display}
        if shown := [field.name for field in ref_fields(self.model) if field.name in listed]:
            rows: models.QuerySet[Any] | list[Any] = changes.result_list
            prefetch_refs(rows, *shown)
        return changes


@cache
def _column(field: DRefField[Any]) -> Callable[[models.Model], Any]:
    """Returns a function for `list_display`. Given the field itself, the admin would compare its ref with values."""

    def show(row: models.Model) -> Any:
        value = field.value_from_object(row)
        return value if field.choices is None else dict(field.flatchoices).get(value, value)

    show.__name__ = field.name
    options = {
        "short_description": field.verbose_name,
        "boolean": isinstance(field, DRefFlagField),
        "admin_order_field": None if field.columns is None else field.name,
    }
    vars(show).update(options)
    return show


if TYPE_CHECKING:

    class DRefAdminMixin:
        """Has no base class here, so that a type checker takes all members from `admin.ModelAdmin[Article]`."""

else:
    DRefAdminMixin = _RefColumns
