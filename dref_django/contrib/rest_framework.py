"""Django REST framework support: serializer fields for ref fields, and values in place of refs for all others."""

import json
from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from datetime import date, time
from decimal import Decimal
from functools import cache
from types import MemberDescriptorType
from typing import Any

from django.apps import apps
from django.core.exceptions import ObjectDoesNotExist, SynchronousOnlyOperation
from django.db.models import Model
from django.template import Context, Engine, Template
from django.utils.encoding import is_protected_type
from rest_framework import serializers
from rest_framework.fields import SkipField, empty
from rest_framework.utils.encoders import JSONEncoder
from rest_framework.utils.html import is_html_input

from dref_django.core.errors.caught_errors import raise_if_fatal
from dref_django.core.patches import patch
from dref_django.exceptions import DRefError, Unavailable
from dref_django.fields.definitions import DRefCounterField, DRefField
from dref_django.fields.row_state import UnsavedRow
from dref_django.fields.rows.row_refs import RowRef
from dref_django.inputs.scalars import with_plain_lines


class _ValueField(serializers.ModelField):
    """A serializer field that keeps the row's value if a client sends back what it was shown.

    Parsing that input could give another value: the HTML form shows a dict in Python's syntax and a date in words, and
    JSON has neither decimals nor dates.
    """

    style: dict[str, Any]

    def get_attribute(self, instance: Any) -> Any:
        """Returns the value, not the row, because graphene-django uses this result as it is."""
        if isinstance(instance, Mapping):  # validated data, before a save
            return serializers.Field.get_attribute(self, instance)
        try:
            return self.model_field.value_from_object(instance)
        except UnsavedRow:
            if not isinstance(self.root, serializers.ListSerializer):
                raise
            return None  # a row that was deleted just now must not fail the whole list

    def to_representation(self, obj: Any) -> Any:
        shown = self._shown(self.get_attribute(obj) if isinstance(obj, Model) else obj)
        has_lines = isinstance(shown, str) and "\n" in with_plain_lines(shown)
        if has_lines and "input_type" not in self.style:  # a single-line input would drop line breaks
            self.style = {"base_template": "textarea.html", **self.style}
        return shown

    def to_internal_value(self, data: Any) -> Any:
        is_form = is_html_input(getattr(self.root, "initial_data", None))
        row = _instance_of(self.parent) if self._may_be_inexact(data, is_form=is_form) else None
        ref = getattr(row, self.model_field.name, None)
        if not isinstance(ref, RowRef):
            return super().to_internal_value(data)
        try:
            value = ref.loaded
            shown = self._shown(value)
        except (DRefError, SynchronousOnlyOperation) as error:
            raise_if_fatal(error)
            is_untyped_text = is_form and self.model_field.value_type is None and not _is_json(data)
            if isinstance(error, Unavailable) and is_untyped_text:
                raise  # the text would replace a value of any type, if the backend is back for the save
            return super().to_internal_value(data)  # a value that cannot be read can still be replaced

        if not is_form:
            if isinstance(shown, Decimal | date | time) and data == _in_json(shown):
                return value
        elif with_plain_lines(data) in _texts_in_form(shown):
            return value
        elif isinstance(shown, dict | list) and data.lstrip().startswith(("{", "[")) and not _is_json(data):
            raise serializers.ValidationError(serializers.JSONField.default_error_messages["invalid"], code="invalid")
        return super().to_internal_value(data)

    def _shown(self, value: Any) -> Any:
        """Returns what `to_representation` gives for this value, without reading the row again."""
        is_shown_as_it_is: bool = is_protected_type(value)  # without a name, mypy would treat the rest as unreachable
        if is_shown_as_it_is:
            return value
        return self.model_field.plain_values.quoted(self.model_field.to_plain(value))

    def _may_be_inexact(self, data: Any, *, is_form: bool) -> bool:
        """Whether the input may stand for another value than the one it is parsed as. If not, the row is not read."""
        value_type = self.model_field.value_type
        if not is_form:
            return isinstance(data, str | float) and value_type not in (str, float, date)
        return isinstance(data, str) and (value_type is not str or "\n" in data)


class RefField(_ValueField):
    """A serializer field for ref fields. If optional, it ignores a null in the input while the row's value is None, so
    that a client can send back what it has read.

    Any other null needs `allow_null`, because the project's validators and readers may not expect None.
    """

    def validate_empty_values(self, data: Any) -> Any:
        if data is None and not self.allow_null and not self.required and self._is_none():
            raise SkipField
        return super().validate_empty_values(data)

    def _is_none(self) -> bool:
        """Whether the serializer has a model instance whose ref for this field is known to hold None."""
        ref = getattr(self.parent.instance, self.source, None)
        try:
            return isinstance(ref, RowRef) and ref.get() is None
        except (DRefError, SynchronousOnlyOperation) as error:
            raise_if_fatal(error)
            return False


class CounterField(_ValueField):
    """The serializer field for counters. It is read-only, as a PUT of an old value would undo later increments.

    A client may send back what it has read. Any other value is rejected, until the project chooses `read_only`.
    """

    def __init__(self, *, read_only: bool | None = None, **options: Any) -> None:
        # A serializer asks a read-only field for nothing but its default, and only if it has one.
        self._checks_input = read_only is None and "default" not in options
        self._checked: tuple[Any, bool] = (empty, False)
        """The last input, and whether it sets the counter. Under `many=True`, each item asks about the whole list."""
        super().__init__(read_only=read_only is not False, **options)
        if self._checks_input:
            self.default = _no_default

    def get_default(self) -> Any:
        """Raises ValidationError if the input would set the counter."""
        if not self._checks_input:
            return super().get_default()
        source = _source_of_input(self.parent)
        sent = getattr(source, "initial_data", None)
        if self._checked[0] is not sent:
            self._checked = (sent, any(map(self._would_set, _inputs_of(self.parent, source))))
        if self._checked[1]:
            text = (
                "This counter cannot be set. To ignore it in the input, add it to the serializer's "
                'Meta.read_only_fields. To accept it, give it "read_only": False in Meta.extra_kwargs.'
            )
            raise serializers.ValidationError({self.field_name: [text]}, code="read_only")
        raise SkipField

    def _would_set(self, data: Mapping[str, Any]) -> bool:
        """Whether the input asks for another value. In a whole object, that cannot be told from an outdated one."""
        given = data.get(self.field_name)
        if given in (None, ""):
            return False
        target = self.root.instance
        is_update = target is not None and not (isinstance(target, Model) and target._state.adding)
        if is_update and (not self.root.partial or self._is_whole(data)):
            return False
        ref = getattr(_instance_of(self.parent), self.model_field.name, None)
        current = ref.loaded if isinstance(ref, RowRef) else self.model_field.get_default()
        return str(given) != str(current)

    def _is_whole(self, data: Mapping[str, Any]) -> bool:
        """Whether a client is sending back the object that it has read, perhaps without its key or its files."""
        fields = self.parent.fields.items()
        others = {name: each for name, each in fields if not (each.write_only or isinstance(each, CounterField))}
        writable = {name for name, field in others.items() if not field.read_only}
        sent = others.keys() & data.keys()
        if not writable:
            return bool(sent) and sent == others.keys()
        return writable <= sent or bool(sent & writable and sent - writable)


def _no_default() -> Any:
    """Tells schema generators that call a field's default that there is none."""
    return empty


def _source_of_input(serializer: Any) -> Any:
    """Returns the nearest serializer that was given data: this one, or one that it is nested in."""
    while not hasattr(serializer, "initial_data") and serializer.parent is not None:
        serializer = serializer.parent
    return serializer


def _inputs_of(serializer: Any, source: Any) -> list[Any]:
    """Returns a serializer's dicts in the data that `source` was given. There are several under `many=True`."""
    parent = serializer.parent
    if serializer is source:
        found = [getattr(source, "initial_data", None)]
    elif not serializer.field_name:  # a list's item, or a serializer that a package has not bound
        return _inputs_of(parent, source)
    else:
        found = [serializer.get_value(data) for data in _inputs_of(parent, source)]
    items = [item for data in found for item in (data if isinstance(data, list) else [data])]
    return [item for item in items if isinstance(item, Mapping)]


def _instance_of(serializer: Any) -> Any:
    """Returns the object that a serializer updates, or None. A nested serializer has it from its parent's object."""
    instance = getattr(serializer, "instance", None)
    if instance is not None or getattr(serializer, "parent", None) is None:
        return instance
    if serializer.write_only:  # nobody was shown its source, which may not even exist
        return None
    instance = _instance_of(serializer.parent)
    # django-polymorphic and django-restql set a serializer's parent without binding it, so it has no `source_attrs`.
    with suppress(AttributeError, ObjectDoesNotExist, SynchronousOnlyOperation):
        for name in serializer.source_attrs:
            instance = _follow(instance, name)
        return instance
    return None


def _follow(instance: Any, name: str) -> Any:
    """Returns the object at one step of a `source`, or None. It changes nothing, so it calls no property or method."""
    if isinstance(instance, Mapping):
        return instance.get(name)
    if isinstance(instance, Model) and name in _relations_to_one(instance):
        # The instance itself would cache the related row, and show or save its old columns after `update()`.
        return getattr(copy(instance), name)
    is_slot = isinstance(getattr(type(instance), name, None), MemberDescriptorType)
    if is_slot or (isinstance(instance, tuple) and name in getattr(instance, "_fields", ())):
        return getattr(instance, name, None)
    return getattr(instance, "__dict__", {}).get(name)


def _relations_to_one(row: Model) -> set[str]:
    """Returns the names of the attributes that lead from a row to a single related row."""
    relations = [field for field in row._meta.get_fields() if field.many_to_one or field.one_to_one]
    return {getattr(field, "accessor_name", field.name) for field in relations}


def _in_json(shown: Decimal | date | time) -> Any:
    """Returns the number or string that REST framework's JSON has for a value, or None if it cannot render it."""
    try:
        return JSONEncoder().default(shown)
    except ValueError:  # a time with a zone
        return None


def _texts_in_form(shown: Any) -> set[str]:
    """Returns the texts that REST framework's HTML form may show for a value. Only nested forms don't localize it."""
    if shown is None:
        return set()  # an empty input is up to `required` and `allow_null`
    if shown is False:
        return {""}
    localized = _value_template().render(Context({"value": shown}, autoescape=False))
    return {with_plain_lines(localized), with_plain_lines(str(shown))}


@cache
def _value_template() -> Template:
    return Engine().from_string("{{ value }}")


def _is_json(text: str) -> bool:
    try:
        json.loads(text)
    except ValueError:
        return False
    return True


def ref_fields_ready() -> None:
    """Makes REST framework's `ModelSerializer` support ref fields, and its other fields get their values."""
    if apps.is_installed("rest_framework"):
        patch(serializers.ModelSerializer, "serializer_field_mapping", _with_ref_fields)
        patch(serializers.Field, "get_attribute", _with_values)


def _with_ref_fields(mapping: dict[type, type]) -> dict[type, type]:
    mapping[DRefCounterField] = CounterField
    mapping.setdefault(DRefField, RefField)
    return mapping


def _with_values(original: Any) -> Any:
    """Gives every serializer field the value of a row's ref, so that one that the project declares works too."""

    def get_attribute(self: Any, instance: Any) -> Any:
        found = original(self, instance)
        if not isinstance(found, RowRef):
            return found
        value = found.loaded
        if value in ("", None) and isinstance(self, serializers.ChoiceField):
            # Without an empty option, the HTML form would select the first choice. Validation doesn't use this dict.
            self.grouped_choices = {"": "--------", **self.grouped_choices}
        return value

    return get_attribute
