"""Parses text that a person has typed into a value of a given type.

JSON that fits the type exactly is decoded as it is. Any other JSON is read part by part, so that `49.90` can be a
Decimal and "02:00:00" a duration. For a simple type, text that is not JSON goes to the type's form field.
"""

import json
import math
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from decimal import Decimal, InvalidOperation
from difflib import get_close_matches
from typing import Any, Self, get_args, get_origin

from django.core.exceptions import ValidationError
from django.forms.utils import from_current_timezone
from django.utils.translation import gettext as _

from dref_django.core.codecs import Schema, get_codec
from dref_django.core.codecs.errors import TOO_DEEP, key_step
from dref_django.core.codecs.structs import is_struct
from dref_django.core.codecs.typed import title_of
from dref_django.core.durations import duration_text
from dref_django.exceptions import InvalidValue

from .records import Member, assembled, members_of, parts_of, without_none
from .scalars import Choice, Scalar, scalar_for


class _Fraction(float):
    """A float parsed from JSON that keeps its original text, so that 49.90 can become an exact Decimal."""

    text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number.text = text
        return number


def read_text(name: str, type_: Any, text: str, like: Any = None) -> Any:
    """Parses what a person has typed as a `type_` (None: any JSON). Raises `InvalidValue`, which begins with `name`.

    With `USE_TZ`, a datetime without an offset is in the current time zone, unless the example `like` shows that the
    project keeps naive datetimes here.
    """
    text = text.removeprefix("\N{BYTE ORDER MARK}")
    scalar = None if type_ is None else scalar_for(type_)
    if scalar is None:
        return read_json(name, type_, text, like)
    try:
        data = _parse(name, type_, text)
    except InvalidValue:
        return _read_scalar(name, scalar, text, like)
    if isinstance(data, str) or (data is None and scalar.kind is not str):
        return read_json(name, type_, text, like)
    with suppress(InvalidValue):
        return _decode(name, type_, text)
    return _read_scalar(name, scalar, text, like)


def read_json(name: str, type_: Any, text: str, like: Any = None) -> Any:
    """Parses JSON as a value of `type_`, like `read_text`. Its numbers mean the same in every language."""
    value = _read_json(name, type_, text.removeprefix("\N{BYTE ORDER MARK}"))
    with refusals_of(name):
        return value if type_ is None or has_naive_time(like) else with_zones(value)


def item_of(kind: Any) -> Scalar | None:
    """Returns the item parser for a list, set or `tuple[X, ...]` of non-optional scalars, such as int; else None."""
    origin, args = get_origin(kind), get_args(kind)
    if (origin in (list, set, frozenset) and args) or (origin is tuple and args[1:] == (...,)):
        item = scalar_for(args[0])
        if item is not None and not item.nullable:
            return item
    return None


def _read_json(name: str, type_: Any, text: str) -> Any:
    with suppress(InvalidValue):
        return _decode(name, type_, text)
    try:
        return _read_part(name, type_, _parse(name, type_, text))
    except RecursionError as error:
        raise InvalidValue(f"{name}: {TOO_DEEP}") from error


def _parse(name: str, type_: Any, text: str) -> Any:
    try:
        return json.loads(text, parse_float=_Fraction)
    except RecursionError as error:
        raise InvalidValue(f"{name}: {TOO_DEEP}") from error
    except ValueError as error:
        cause = _("this is not JSON (see line %(line)s, column %(column)s). For example: %(example)s")
        place = {"line": getattr(error, "lineno", 1), "column": getattr(error, "colno", 1)}
        raise InvalidValue(f"{name}: {cause % {**place, 'example': _example_of(type_)}}") from error


def _example_of(type_: Any) -> str:
    kind = without_none(type_)[0]
    if (get_origin(kind) or kind) not in (list, tuple, set, frozenset):
        return '{"open": true, "names": ["Ada"]}'
    item = next(iter(get_args(kind)), None)
    if item in (int, float, Decimal):
        return "[1, 2]"
    return '[{"name": "Ada"}]' if members_of(item) or (get_origin(item) or item) is dict else '["a", "b"]'


def _decode(path: str, type_: Any, text: str) -> Any:
    """Decodes JSON text as a value of `type_`. Raises `InvalidValue` if it does not fit that type exactly."""
    value = Schema(path, type_, get_codec("json"), sys.maxsize).decode_input(text.encode(errors="surrogatepass"))
    if _has_part(value, lambda part: isinstance(part, float) and math.isinf(part)):  # Python reads 1e400 as infinity
        cause = _("This value is too large to be stored.")
        raise InvalidValue(f"{path}: {cause}")
    return value


def _read_part(path: str, type_: Any, data: Any) -> Any:
    try:
        return _decode(path, type_, json.dumps(data))
    except InvalidValue:
        if type_ is None or data is None:
            raise
        kind = without_none(type_)[0]
        origin, args = get_origin(kind), get_args(kind)
        scalar = scalar_for(type_)
        if scalar is not None and not isinstance(data, dict | list):
            return _read_json_scalar(path, scalar, data)
        if isinstance(data, dict) and (members := members_of(kind)):
            return _read_record(path, kind, members, data)
        if isinstance(data, dict) and origin in (dict, frozendict) and args:
            return origin(
                (_read_part(path + key_step(key), args[0], key), _read_part(path + key_step(key), args[1], item))
                for key, item in data.items()
            )
        if isinstance(data, list) and origin in (list, set, frozenset, tuple) and args:
            has_fixed_length = origin is tuple and args[-1] is not Ellipsis
            types = args if has_fixed_length else [args[0]] * len(data)
            if len(types) == len(data):
                items = [_read_part(f"{path}[{place}]", types[place], item) for place, item in enumerate(data)]
                with refusals_of(path):  # a set rejects an item that has no hash, such as Decimal("sNaN")
                    return origin(items)
        raise


def _read_json_scalar(path: str, scalar: Scalar, data: Any) -> Any:
    """Converts a JSON string or number to the scalar's type, or raises `InvalidValue`. A string is parsed as in a form,
    but never becomes a bool. A number becomes only a Decimal, a duration, or an enum or `Literal` choice."""
    text = data.text if isinstance(data, _Fraction) else json.dumps(data)
    if isinstance(data, str) and scalar.kind is not bool:
        return _read_scalar(path, scalar, data)
    if type(data) in (int, _Fraction):
        if scalar.kind is Decimal:
            with suppress(InvalidOperation):  # the exponent is too large
                return Decimal(text)
        if scalar.kind is timedelta or (isinstance(scalar, Choice) and scalar.kind is not bool):
            return _read_scalar(path, scalar, text)
    cause = _("expected %(type)s, got %(text)s.") % {"type": title_of(scalar.kind), "text": text[:60]}
    raise InvalidValue(f"{path}: {cause} {scalar.hint}")


def _read_scalar(path: str, scalar: Scalar, text: str, like: Any = None) -> Any:
    with refusals_of(path):
        return scalar.read(text, like)


def _read_record(path: str, kind: Any, members: list[Member], data: dict[str, Any]) -> Any:
    known = {member.key: member for member in members}
    tag = (kind.__struct_config__.tag_field, kind.__struct_config__.tag) if is_struct(kind) else None
    parts = {}
    for key, item in data.items():
        if key in known:
            parts[known[key].attribute] = _read_part(path + key_step(key), known[key].type, item)
        elif (key, item) != tag:
            cause = _("%(type)s has no such field.") % {"type": title_of(kind)}
            raise InvalidValue(f"{path}{key_step(key)}: {cause} {_suggestion(key, list(known))}")
    for member in members:
        if member.required and member.attribute not in parts:
            cause = _("missing, and %(type)s has no default for it") % {"type": title_of(kind)}
            raise InvalidValue(f"{path}{key_step(member.key)}: {cause}")
    with refusals_of(path):
        return assembled(kind, parts)


def _suggestion(key: str, known: list[str]) -> str:
    folded = {name.casefold(): name for name in known}
    for nearest in get_close_matches(key.casefold().strip(), folded, n=1):
        return _("Did you mean '%(name)s'?") % {"name": folded[nearest]}
    return _("Its fields are: %(names)s") % {"names": ", ".join(known)}


@contextmanager
def refusals_of(path: str) -> Iterator[None]:
    """Turns the error of a form field, a validator or a record's `__post_init__` into `InvalidValue`."""
    try:
        yield
    except ValidationError as error:
        params = getattr(error, "params", None)
        if isinstance(params, dict) and isinstance(params.get("limit_value"), timedelta):
            params["limit_value"] = duration_text(params["limit_value"] // timedelta(microseconds=1))
        raise InvalidValue(f"{path}: {' '.join(error.messages)}") from error
    except Exception as error:
        raise InvalidValue(f"{path}: {error}") from error


def has_naive_time(value: Any) -> bool:
    return _has_part(value, lambda part: isinstance(part, datetime) and part.tzinfo is None)


def _has_part(value: Any, is_wanted: Callable[[Any], bool]) -> bool:
    """Whether `is_wanted` is true of the value, or of anything in its containers and records."""
    parts: Iterable[Any]
    if isinstance(value, dict | frozendict):
        parts = value.items()
    elif isinstance(value, list | tuple | set | frozenset):
        parts = value
    else:
        parts = parts_of(type(value), value).values()
    return is_wanted(value) or any(_has_part(part, is_wanted) for part in parts)


def with_zones(value: Any) -> Any:
    """Puts datetimes that were typed without an offset into the current time zone, as Django's forms do.

    Raises ValidationError for a time that a change of the clocks skips or repeats.
    """
    if not has_naive_time(value):
        return value
    if isinstance(value, datetime):
        return from_current_timezone(value)
    if isinstance(value, dict | frozendict):
        return type(value)(map(with_zones, value.items()))
    if members_of(type(value)):
        return assembled(type(value), with_zones(parts_of(type(value), value)))
    return type(value)(map(with_zones, value))
