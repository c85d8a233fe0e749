"""Takes dataclasses, NamedTuples, TypedDicts and msgspec Structs apart, and puts them together again."""

import sys
from collections.abc import Mapping
from typing import Any, NamedTuple, Union, get_args, get_origin

from dref_django.core.codecs.records import fields_of, is_record, is_typed_dict
from dref_django.core.codecs.structs import is_struct
from dref_django.core.codecs.typed import unwrapped


class Member(NamedTuple):
    """One field of a record type: a dataclass, NamedTuple, TypedDict or msgspec Struct."""

    attribute: str
    key: str
    """The field's name in JSON."""
    type: Any
    required: bool
    metadata: Mapping[str, Any]
    may_be_absent: bool = False
    """Whether the field is an optional key of a TypedDict."""


def without_none(type_: Any) -> tuple[Any, bool]:
    """Returns `(X, True)` for `X | None` if X is a single type. Returns any other type with False."""
    type_ = unwrapped(type_)
    if get_origin(type_) is Union:
        others = [arg for arg in get_args(type_) if arg is not type(None)]
        if len(others) == 1:
            return unwrapped(others[0]), True
    return type_, False


def members_of(kind: Any) -> list[Member]:
    """Returns the fields of a dataclass, NamedTuple, TypedDict or msgspec Struct, or [] for any other type."""
    if is_struct(kind):
        fields = sys.modules["msgspec"].structs.fields(kind)
        return [Member(field.name, field.encode_name, field.type, field.required, {}) for field in fields]
    if not isinstance(kind, type) or not is_record(kind):
        return []
    metadata = {name: field.metadata for name, field in getattr(kind, "__dataclass_fields__", {}).items()}
    return [
        Member(name, name, type_, required, metadata.get(name, {}), is_typed_dict(kind) and not required)
        for name, type_, required in fields_of(kind)
    ]


def parts_of(kind: Any, record: Any) -> dict[str, Any]:
    """Returns the field values of a record, such as a dataclass instance, by attribute name."""
    if is_typed_dict(kind):
        return dict(record)
    return {member.attribute: getattr(record, member.attribute) for member in members_of(kind)}


def assembled(kind: Any, parts: Mapping[str, Any]) -> Any:
    """Builds a record of the class `kind` from its field values. Raises whatever the constructor raises."""
    late = {name for name, field in getattr(kind, "__dataclass_fields__", {}).items() if not field.init}
    record = kind(**{name: value for name, value in parts.items() if name not in late})
    for name in late & parts.keys():
        object.__setattr__(record, name, parts[name])
    return record
