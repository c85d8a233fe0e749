"""Decides whether the left side of a pair in `dref_attr` is a text, as in `open=`, or a variable, as in `user.pk=`."""

import re
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Any, Final, get_args
from uuid import UUID

from django.db.models import Model
from django.template import Context, TemplateSyntaxError, Variable, VariableDoesNotExist

lazy from dref_django.live.protocol.json_view import view_of
lazy from dref_django.live.rendering import filters
lazy from dref_django.live.rendering.parts import classes_at
lazy from dref_django.live.sources.columns import showable
lazy from dref_django.refs.internal import choices_of, value_type_of
lazy from dref_django.refs.ref import DRef

lazy from .columns import Column

_NAME: Final = re.compile(r"[^\W\d_]\w*(\.[^\W_]\w*)*")
_CONSTANTS: Final = ("True", "False", "None")
_NEVER_WORDS: Final = frozenset({int, float, Decimal, UUID})


class Case:
    """What stands before the "=" of a pair."""

    def __init__(self, text: str, *, is_quoted: bool) -> None:
        self.text = text
        may_be_variable = not is_quoted and text not in _CONSTANTS and _NAME.fullmatch(text)
        self._variable = Variable(text) if may_be_variable else None

    def resolve(self, compared: Compared, context: Context) -> filters.Case:
        """Returns what the live value is compared with. Raises if it is not clear whether a variable is meant."""
        variable = self._variable
        if variable is None:
            return self.text
        if "." in self.text:
            return self.text if compared.has_choice(self.text) else _value_of(variable, compared, context)
        if compared.is_never_a_word:
            return _value_of(variable, compared, context)
        if self.text not in context:
            return self.text

        value = context[self.text]
        if isinstance(value, Model) and compared.key_field is not None:
            return _value_of(variable, compared, context)
        if compared.may_equal(value) and value != self.text and not compared.has_choice(self.text):
            raise TemplateSyntaxError(
                f"dref_attr cannot tell whether {self.text}= is a text or a variable. For the text, write "
                f'"{self.text}"=. For a variable, write one with a dot, such as user.username=.'
            )
        return self.text


def _value_of(variable: Variable, compared: Compared, context: Context) -> filters.Case:
    name = str(variable)
    if name.partition(".")[0] not in context:
        raise TemplateSyntaxError(
            f'dref_attr: the variable of {name}= is missing from the context. For a text, write "{name}"=.'
        )
    try:
        value = variable.resolve(context)
    except VariableDoesNotExist:  # such as an attribute that a guest lacks
        return []
    if isinstance(value, Model):
        value = getattr(value, compared.key_field or "pk", value.pk)
    # A guest's `user.pk` is None, and must not match an empty key.
    if value is None or getattr(value, "is_anonymous", None) is True:
        return []
    return [view_of(showable(value))]


class Compared:
    """What is known about the live value that a tag compares: the part `field` of `ref`, after any filters."""

    def __init__(self, ref: DRef[Any], field: str, *, has_filters: bool) -> None:
        self._ref = ref
        self._field = field
        self._has_filters = has_filters

    @cached_property
    def _classes(self) -> set[type]:
        if self._has_filters:
            return {object}
        if isinstance(self._ref, Column) and self._ref.field.is_uuid:
            return {UUID}
        return classes_at(self._ref, self._field)

    @property
    def is_never_a_word(self) -> bool:
        classes = self._classes
        return bool(classes) and classes <= _NEVER_WORDS

    @property
    def key_field(self) -> str | None:
        """If the value is a foreign key: the attribute of a related row that it holds."""
        return self._ref.field.target if isinstance(self._ref, Column) and not self._has_filters else None

    def has_choice(self, text: str) -> bool:
        """Whether the text is one of the field's choices, or is listed by the value's enum or `Literal`."""
        members = [member.value for each in self._classes if issubclass(each, Enum) for member in each]
        choices = [value for value, _ in choices_of(self._ref)]
        return text in (*choices, *members, *get_args(value_type_of(self._ref)))

    def may_equal(self, value: object) -> bool:
        """Whether a variable's value is of a kind that the live value can have."""
        classes = self._classes
        if isinstance(value, str):
            return bool not in classes
        return type(value) in _NEVER_WORDS and (object in classes or type(value) in classes)
