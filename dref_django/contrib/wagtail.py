"""Keeps the hidden input of a ref field up to date while Wagtail's editor saves in the background.

For a page or snippet that is not live, an autosave stores the entered value. The next edit replaces that value, not the
one with which the editor was opened.
"""

from collections.abc import Iterator
from typing import Any

from dref_django.core.patches import patch
from dref_django.fields import row_state
from dref_django.fields.editing.bound_fields import conflict_name, hides_value, was_withheld
from dref_django.fields.row_state import Edited, Saved, Staged


def form_field_bound(form: Any, name: str) -> None:
    """Adds the field's hidden inputs to those that Wagtail's script updates. Does nothing for a form of other code."""
    if hasattr(form, "get_field_updates_for_resave"):
        patch(form, "get_field_updates_for_resave", lambda others: lambda: [*others(), *_updates(form, name)])


def _updates(form: Any, name: str) -> Iterator[tuple[str, str]]:
    if name not in form.changed_data or name not in form.cleaned_data:
        return
    field = form.fields[name]
    state = row_state.state_of(form.instance, field.ref_field.name)
    if isinstance(state, Staged | Edited) and not isinstance(state, Saved):  # it waits in the draft
        return
    yield conflict_name(form, name), ""
    if not hides_value(field.widget) and not was_withheld(form, name):
        # Not the entered text, which may have been stripped or converted.
        stored = field.prepare_value(field.ref_field.value_from_object(form.instance))
        yield form.add_initial_prefix(name), field.hidden_widget().format_value(stored) or ""
