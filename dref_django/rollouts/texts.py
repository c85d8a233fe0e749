"""Converts values to strings for comparison: a rule is stored as strings, but an attribute may be any object."""

from collections.abc import Iterable
from enum import Enum
from typing import Any

from django.utils.translation import gettext as _

from dref_django.core.parsing import bare, read_list
from dref_django.exceptions import InvalidValue


def items_of(value: Any) -> list[Any]:
    """Returns the items of an iterable or related manager. A string, model instance or scalar counts as one item."""
    if hasattr(value, "splitlines") or hasattr(value, "pk"):  # not `isinstance`: a lazy translation is text too
        return [value]
    if hasattr(value, "get_queryset"):
        return list(value.all())
    return list(value) if isinstance(value, Iterable) and not isinstance(value, Enum) else [value]


def text_of(item: Any) -> str:
    """Returns a model instance's primary key as a string, or `str()` of anything else."""
    return str(getattr(item, "pk", item))


def key_of(item: Any) -> str:
    """Converts a visitor's attribute value to a string. 7.0 gives "7": some clients send every number as a float."""
    return text_of(int(item) if isinstance(item, float) and item.is_integer() else item)


def spellings(value: Any) -> set[str]:
    """Returns the strings with which a rollout rule can match a visitor's attribute `value`, or any of its items."""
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
    """Parses conditions such as "country = at, de", as typed in the admin or a shell. Raises `InvalidValue`."""
    conditions: dict[str, list[str]] = {}
    for text in texts:
        attribute, _sign, listed = bare(text).partition("=")
        attribute = bare(attribute)
        values = read_list(listed)
        if not attribute or attribute[-1] in "!<>" or listed.lstrip().startswith("=") or not values:
            message = _("“%(line)s” is not a condition. Enter an attribute and its values, such as: country = at, de")
            raise InvalidValue(message % {"line": text})
        conditions.setdefault(attribute, []).extend(values)
    return conditions
