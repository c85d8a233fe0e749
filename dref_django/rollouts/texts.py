"""The texts by which rules name values: a rule is stored as text, and an attribute may be any object."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import Any

from dref_django.core.parsing import as_list
from dref_django.exceptions import InvalidValue


def items_of(value: Any) -> list[Any]:
    """The items of a list, set, queryset or related manager; any other value is one item."""
    if hasattr(value, "splitlines") or hasattr(value, "pk"):  # not `isinstance`: a lazy translation is text too
        return [value]
    if hasattr(value, "get_queryset"):
        return list(value.all())
    return list(value) if isinstance(value, Iterable) and not isinstance(value, Enum) else [value]


def text_of(item: Any) -> str:
    """A model instance by its primary key, anything else by `str()`."""
    return str(getattr(item, "pk", item))


def key_of(item: Any) -> str:
    """`text_of` for an attribute's value. 7.0 is 7: the clients of some languages send every number as a float."""
    return text_of(int(item) if isinstance(item, float) and item.is_integer() else item)


def spellings(value: Any) -> set[str]:
    """The texts by which a rule may name an attribute's value, or any of its items."""
    if type(value) is str:
        return {value}
    found = set()
    for item in items_of(value):
        found.add(key_of(item))
        if isinstance(item, bool):
            found.add(str(item).lower())
        elif isinstance(item, Enum):
            found.add(str(item.value))
        elif not str(item).isdecimal():  # a company that is named "7" is not company 7
            found.add(str(item))
    return found


def read_conditions(texts: Iterable[str]) -> dict[str, list[str]]:
    """Reads texts like "country = at, de", as people type them in the admin and in a shell. Raises `InvalidValue`."""
    conditions: dict[str, list[str]] = {}
    for text in texts:
        attribute, _, values = map(str.strip, text.partition("="))
        if not attribute or attribute[-1] in "!<>" or values.startswith("=") or not as_list(values):
            raise InvalidValue(f"a condition is an attribute and its values, such as country=at,de; not {text!r}")
        conditions.setdefault(attribute, []).extend(as_list(values))
    return conditions
