"""Reads the value that a live tag shows first, by the rule of `refs/unknown.py`."""

from typing import Any

from dref_django.refs.in_templates import live_value
from dref_django.refs.unknown import Unknown, leave_out
lazy from dref_django.refs.ref import DRef

from .tokens import shown_context


def value_to_show(ref: DRef[Any]) -> Any:
    """Returns the ref's value, or None if it has none. If it can't be read, a page gets an `Unknown`."""
    value = live_value(ref)
    if type(value) is Unknown:
        leave_out(value.error, shown_context.get())
    return value
