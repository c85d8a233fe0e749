"""Keeps each input of an editable list or an inline with its row, while others reorder and delete the rows.

After a failed save, Django pairs the posted forms with freshly queried rows by position. The increments that cause a
conflict also reorder rows that are sorted by a mirrored field, so an input would appear beside another row.
"""

import re
from typing import Any, Final

from django.contrib import messages
from django.http import HttpRequest
from django.utils.datastructures import MultiValueDict
from django.utils.translation import ngettext

from dref_django.core.patches import patch
from dref_django.fields.registry import ref_fields

_OF_A_FORMSET: Final = r"\d+-|__prefix__-|(?:TOTAL|INITIAL|MIN_NUM|MAX_NUM)_FORMS$|\w+-open$"
"""What follows a formset's prefix in its inputs' names. A model's second inline has the first's prefix plus "-2"."""


def keep_inputs_with_rows(response: Any) -> None:
    """Makes an admin page that is not rendered yet show each form beside the row that it edits."""
    for formset in _formsets(response):
        if any(field.columns is not None for field in ref_fields(formset.model)):
            _forbid_restoring(formset)
        if not formset.is_bound:
            continue
        changes = response.context_data.get("cl")
        if formset is getattr(changes, "formset", None):
            _show_posted_rows(changes)
        else:
            _show_posted_inline_rows(formset)


def has_deleted_rows(response: Any) -> bool:
    """Whether the response rejects a POST that has forms for rows which no longer exist."""
    return any(map(_deleted_positions, _formsets(response)))


def drop_deleted_rows(request: HttpRequest, response: Any) -> None:
    """Removes the forms of deleted rows from the request's data, and tells the user.

    Django rejects such a form with an error on its hidden primary key, which the user can neither see nor correct.
    """
    data = request.POST.copy()
    count = 0
    for formset in _formsets(response):
        deleted = _deleted_positions(formset)
        if not deleted:
            continue
        count += len(deleted)
        _renumber(data, formset.prefix, deleted)
        _renumber(request.FILES, formset.prefix, deleted)
        data[formset.add_prefix("TOTAL_FORMS")] = str(formset.total_form_count() - len(deleted))
        data[formset.add_prefix("INITIAL_FORMS")] = str(formset.initial_form_count() - len(deleted))
    request.POST = data  # type: ignore[assignment]
    text = ngettext(
        "%(count)s row was deleted while you were editing. Your entries for it were not saved.",
        "%(count)s rows were deleted while you were editing. Your entries for them were not saved.",
        count,
    )
    messages.warning(request, text % {"count": count}, fail_silently=True)


def _formsets(response: Any) -> list[Any]:
    """Returns the formsets on an admin page whose models have ref fields."""
    context = getattr(response, "context_data", None) or {}
    owners = [context.get("cl"), *(context.get("inline_admin_formsets") or ())]
    found: list[Any] = [getattr(each, "formset", None) for each in owners]
    return [formset for formset in found if hasattr(formset, "model") and ref_fields(formset.model)]


def _forbid_restoring(formset: Any) -> None:
    """Stops the browser from restoring entries after Back. It goes by their names, which hold the rows' positions."""
    for form in formset.initial_forms:
        for field in form.fields.values():
            widget = getattr(field.widget, "widget", field.widget)  # the admin wraps the widgets of relations
            if not widget.is_hidden:
                widget.attrs.setdefault("autocomplete", "off")


def _show_posted_rows(changes: Any) -> None:
    """Gives a `ChangeList` the rows of its posted forms, in their order, also those that have left the page."""
    # The forms' own instances hold the user's entries, and lack what the list has annotated or prefetched.
    posted = [form.instance for form in changes.formset.forms]
    rows = {row.pk: row for row in changes.result_list}
    for queryset in (changes.queryset, changes.root_queryset):
        if missing := [row.pk for row in posted if row.pk not in rows]:
            rows |= {row.pk: row for row in queryset.filter(pk__in=missing)}
    ordered = [rows.get(row.pk, row) for row in posted]
    if ordered != list(changes.result_list):
        changes.result_list = ordered
        changes.result_count = changes.result_count or len(ordered)  # a list without results has no Save button


def _show_posted_inline_rows(formset: Any) -> None:
    """Makes an inline take the title and the links of each posted form from the form's own row."""
    posted = [None if form.instance._state.adding else form.instance for form in formset.initial_forms]
    if posted != list(formset.get_queryset())[: len(posted)]:
        patch(formset, "get_queryset", lambda _: lambda: posted)


def _deleted_positions(formset: Any) -> list[int]:
    if not formset.is_bound:
        return []
    key = formset.model._meta.pk.name
    return [
        position
        for position, form in enumerate(formset.initial_forms)
        if form.instance._state.adding and key in form.fields and form[key].is_hidden and form[key].data
    ]


def _renumber(data: MultiValueDict[str, Any], prefix: str, deleted: list[int]) -> None:
    """Removes the inputs of a formset's forms at the `deleted` positions, and closes the gaps."""
    pattern = re.compile(rf"((?:initial-)?{re.escape(prefix)})-(\d{{1,9}})-(?!{_OF_A_FORMSET})(.+)")
    matches = filter(None, map(pattern.fullmatch, list(data)))
    removed = [(match, data.pop(match[0])) for match in matches]
    for match, values in removed:
        position = int(match[2])
        if position not in deleted:
            position -= sum(each < position for each in deleted)
            data.setlist(f"{match[1]}-{position}-{match[3]}", values)
