"""Makes the names of locks from rows and from templates such as "order:{order.pk}"."""

import string
from collections.abc import Mapping, Sequence
from types import SimpleNamespace
from typing import Any

from dref_django.backends import scopes
from dref_django.core.commands import check_name
from dref_django.core.names import of_row
from dref_django.exceptions import InvalidName


def is_row(value: object) -> bool:
    """Whether `value` is a model instance, even behind a lazy object such as `request.user`."""
    return hasattr(value.__class__, "_meta") and hasattr(value.__class__, "_is_pk_set")


def lock_name(name: Any) -> str:
    """Returns the name of the lock for a string or a row. Raises `InvalidName`."""
    if isinstance(name, str):
        return check_name(name)
    if not is_row(name):
        raise InvalidName(
            f"a lock's name must be a str or a saved row, not {name.__class__.__name__}: write lock(order) or "
            'lock(f"order:{order_id}")'
        )
    if not name._is_pk_set():
        raise InvalidName(f"this {name.__class__.__name__} has no primary key, so it cannot be locked: save it first")
    row = _topmost_row(name)
    plain = of_row(row)
    # A model with its own rows in each schema may inherit from a shared one.
    return check_name(plain if scopes.is_shared_row(plain) else scopes.current.prefix_of(name) + plain)


def _topmost_row(row: Any) -> Any:
    """Returns the row, or for a child model a stand-in for its row in the first parent that has no parent itself."""
    options = row.__class__._meta.concrete_model._meta  # a mock has only the class of a row
    if not options.parents:
        return row
    key = row.pk
    while options.parents:
        link = next(iter(options.parents.values()))
        if link is not options.pk:  # the child has a primary key of its own
            key = getattr(row, link.attname)
        options = link.related_model._meta.concrete_model._meta
    if key is None:
        raise InvalidName(f"this {row.__class__.__name__} has no parent row, so it cannot be locked: save it first")
    return SimpleNamespace(_meta=options, pk=key)


class NameTemplate(string.Formatter):
    """Fills a call's arguments into a lock's name, as `str.format` does. A model instance needs `!s` or `!r`."""

    def __init__(self, template: str) -> None:
        self._template = template
        self._unconverted = {field for _, field, _, conversion in self.parse(template) if conversion is None}

    def fill(self, /, **arguments: Any) -> str:
        return self.vformat(self._template, (), arguments)

    def get_field(self, field_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        value, argument = super().get_field(field_name, args, kwargs)
        if is_row(value) and field_name in self._unconverted:
            raise row_error(f"The name {self._template!r}", f"{{{field_name}.pk}}", f"{{{field_name}!s}}")
        return name_part(value), argument


def name_part(value: object) -> object:
    """Returns the value to format into a lock's name. A ref gives its `repr()`, since its `str()` changes.

    But the ref of a ref field is returned unchanged, so the lock's name contains its value.
    """
    if getattr(type(value).__str__, "reads_value", False):
        return _Verbatim(repr(value))
    return value


class _Verbatim(str):
    """A string that `!r` leaves as it is."""

    __slots__ = ()
    __repr__ = str.__str__


def row_error(subject: str, better: str, same: str) -> InvalidName:
    """Returns the error for a name that contains the `str()` of a model instance. `same` is how to keep that name."""
    return InvalidName(
        f"{subject} contains the str() of a row, which two rows can share and which can change. If this code has run "
        f"before, write {same}, which keeps the name. Under another name, once() repeats its earlier runs, and "
        f"running processes hold another lock. In new code, write {better}."
    )
