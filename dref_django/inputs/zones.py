"""Puts the times in a value that were typed without an offset into the current time zone, as Django's forms do."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from django.forms.utils import from_current_timezone

from .records import assembled, members_of, parts_of


def has_naive_time(value: Any) -> bool:
    if isinstance(value, datetime):
        return value.tzinfo is None
    if isinstance(value, dict):
        return any(map(has_naive_time, value.items()))
    if isinstance(value, list | tuple | set | frozenset):
        return any(map(has_naive_time, value))
    return any(map(has_naive_time, parts_of(type(value), value).values()))


def with_zones(value: Any) -> Any:
    """Raises ValidationError for a time that a change of the clocks skips or repeats."""
    if not has_naive_time(value):
        return value
    if isinstance(value, datetime):
        return from_current_timezone(value)
    if isinstance(value, dict):
        return dict(map(with_zones, value.items()))
    if members_of(type(value)):
        return assembled(type(value), with_zones(parts_of(type(value), value)))
    return type(value)(map(with_zones, value))
