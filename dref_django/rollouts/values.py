"""Reads refs other than flags as values for OpenFeature: strings, numbers and structures."""

import enum
import json
from decimal import Decimal
from types import NoneType
from typing import Any, Literal, Union, get_args, get_origin

from dref_django.exceptions import InvalidValue, NotFound
from dref_django.refs.catalog import json_text
from dref_django.refs.counter import BufferedCounter, Counter
from dref_django.refs.internal import value_type_of
from dref_django.refs.ref import DRef


def plain_value(ref: DRef[Any]) -> Any:
    """Returns the ref's value from the near cache as JSON types, or None if it has none. Raises `InvalidValue`."""
    try:
        return _plain(ref, ref.peek())
    except NotFound:
        return None


async def aplain_value(ref: DRef[Any]) -> Any:
    try:
        return _plain(ref, await ref.apeek())
    except NotFound:
        return None


def _plain(ref: DRef[Any], value: Any) -> Any:
    if type(value) in (bool, int, float, str, NoneType):
        return value
    if (text := json_text(value_type_of(ref) or type(value), value)) is None:
        raise InvalidValue(f"{ref.name}: JSON cannot express the value")
    return json.loads(text)


def is_setting(ref: DRef[Any]) -> bool:
    """Whether the ref is declared as one boolean, string or number, and is not a counter, which changes constantly."""
    return not isinstance(ref, Counter | BufferedCounter) and _is_scalar(value_type_of(ref))


def _is_scalar(type_: Any) -> bool:
    if get_origin(type_) is Union:
        return all(each is NoneType or _is_scalar(each) for each in get_args(type_))
    if get_origin(type_) is not None:
        return get_origin(type_) is Literal
    return isinstance(type_, type) and issubclass(type_, int | float | str | Decimal | enum.Enum)
