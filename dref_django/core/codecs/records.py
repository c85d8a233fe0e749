"""Converters of types with named fields: dataclasses, NamedTuples and TypedDicts. All are stored as maps.

On reading, a missing field gets its default and an unknown field is ignored. So a field with a default may be added or
removed while old and new processes run side by side. An update keeps unknown fields.
"""

import dataclasses
import typing
from collections.abc import Callable, Iterator, Mapping
from typing import Any, get_args, get_origin

from dref_django.core.errors.time_limits import raise_if_time_limit

from .converter import Conversion, Converter, UnsupportedAnnotation, converter_of
from .errors import Refused, key_step


def is_named_tuple(kind: type) -> bool:
    return issubclass(kind, tuple) and hasattr(kind, "_fields") and hasattr(kind, "_field_defaults")


def is_typed_dict(kind: type) -> bool:
    return issubclass(kind, dict) and hasattr(kind, "__required_keys__")


def is_record(kind: type) -> bool:
    return dataclasses.is_dataclass(kind) or is_named_tuple(kind) or is_typed_dict(kind)


class RecordType:
    """Builds the converter for a dataclass, NamedTuple or TypedDict. Fields are added later, to allow recursion."""

    def __init__(self, kind: Any) -> None:
        self.kind = kind
        self.title: str = kind.__qualname__
        self.fields: dict[str, Converter] = {}
        self.required: dict[str, Converter] = {}
        self.derived = [field.name for field in getattr(kind, "__dataclass_fields__", {}).values() if not field.init]
        """Fields that the constructor does not take."""
        self.lowers: dict[str, Conversion] = {}
        self.lifts: dict[str, Conversion] = {}
        value_type = dict if is_typed_dict(kind) else kind
        self.converter = converter_of(self.title, {value_type: self._lower}, {dict: self._lift}, {dict: self._keep})

    def compile_fields(self, compile_: Callable[[Any], Converter]) -> None:
        for name, type_, required in fields_of(self.kind):
            try:
                self.fields[name] = converter = compile_(type_)
            except UnsupportedAnnotation as unsupported:
                raise UnsupportedAnnotation(f"{self.title}.{name}: {unsupported}") from unsupported
            self.lowers[name], self.lifts[name] = converter.lower, converter.lift
            if required:
                self.required[name] = converter

    def _lower(self, value: Any) -> dict[str, Any]:
        if type(value) is not dict:
            try:
                value = {name: getattr(value, name) for name in self.fields}
            except AttributeError as error:
                raise Refused(f"{self.title} lacks a field: {error}") from error
        elif not value.keys() <= self.fields.keys():
            unknown = next(name for name in value if name not in self.fields)
            raise Refused(f"{self.title} has no such field", key_step(unknown))
        return self._converted(value, self.lowers)

    def _lift(self, plain: dict[str, Any]) -> Any:
        found = self._converted(plain, self.lifts)
        late = {name: found.pop(name) for name in self.derived if name in found}
        try:
            made = self.kind(**found)
        except Exception as error:  # a __post_init__ that validates
            raise_if_time_limit(error)
            raise Refused(f"{self.title} does not accept the stored value: {error}") from error
        for name, value in late.items():
            object.__setattr__(made, name, value)
        return made

    def _converted(self, values: dict[str, Any], conversions: Mapping[str, Conversion]) -> dict[str, Any]:
        if not self.required.keys() <= values.keys():
            missing = next(name for name in self.required if name not in values)
            raise Refused(f"missing, and {self.title} has no default for it", key_step(missing))
        result = {}
        for name, value in values.items():
            if (conversion := conversions.get(name)) is None:
                continue
            if type(value) in conversion.same:  # true for most fields; saves two calls
                result[name] = value
                continue
            try:
                result[name] = conversion(value)
            except Refused as refused:
                raise refused.under(key_step(name)) from None
        return result

    def _keep(self, new: dict[str, Any], stored: dict[str, Any]) -> dict[str, Any]:
        return keep_fields(self.fields, new, stored)


def keep_fields(fields: Mapping[str, Converter], new: dict[str, Any], stored: dict[str, Any]) -> dict[str, Any]:
    """Returns the record `new` plus the undeclared fields of `stored`, in the stored order so that few bytes change."""
    kept = {}
    for name, old in stored.items():
        if name not in fields:
            kept[name] = old
        elif name in new:
            kept[name] = fields[name].keep(new[name], old)
    return kept | {name: value for name, value in new.items() if name not in kept}


def fields_of(kind: type[Any]) -> Iterator[tuple[str, Any, bool]]:
    """Yields (name, annotation, is required) for each field of a dataclass, named tuple or `TypedDict`."""
    try:
        hints = typing.get_type_hints(kind, include_extras=True)
    except Exception as error:  # whatever an annotation raises when it is evaluated
        raise_if_time_limit(error)
        raise UnsupportedAnnotation(f"the annotations of {kind.__qualname__} cannot be resolved: {error}") from error
    if dataclasses.is_dataclass(kind):
        for name, hint in hints.items():
            if isinstance(hint, dataclasses.InitVar) and not hasattr(kind, name):
                raise UnsupportedAnnotation(f"{kind.__qualname__}.{name}: an InitVar without default is not stored")
        for field in dataclasses.fields(kind):
            has_default = field.default is not dataclasses.MISSING or field.default_factory is not dataclasses.MISSING
            yield field.name, hints[field.name], field.init and not has_default
    elif is_named_tuple(kind):
        for name in kind._fields:
            yield name, hints.get(name, Any), name not in kind._field_defaults
    else:
        for name, hint in hints.items():
            yield name, hint, _is_required(hint, name in kind.__required_keys__)


def _is_required(hint: Any, required: bool) -> bool:
    """Whether a TypedDict's field is required. With postponed annotations, only the hint shows `NotRequired`."""
    while get_args(hint) and (mark := getattr(get_origin(hint), "_name", None)):  # also inside Annotated and ReadOnly
        if mark in ("Required", "NotRequired"):
            return bool(mark == "Required")
        hint = get_args(hint)[0]
    return required
