"""What all tags share: how they get their ref, and how they write the element that follows it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from django import template
from django.template import Context
from django.template.base import FilterExpression
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString

from dref_django.live import render
from dref_django.refs.in_templates import refs_as_they_are
from dref_django.refs.ref import DRef, ref_for

OPTIONS: Final = ("format", "on", "off", "empty")


class RefArgument:
    """The first argument of a tag. It resolves to the ref itself; elsewhere a template resolves a ref to its value."""

    def __init__(self, expression: FilterExpression) -> None:
        self._expression = expression

    def resolve(self, context: Context) -> Any:
        with refs_as_they_are():
            return self._expression.resolve(context)


def as_ref(ref: object) -> DRef[Any]:
    if isinstance(ref, DRef):
        return ref
    if isinstance(ref, str):
        return ref_for(ref)
    text = f"a tag of dref takes a ref or its name, not {ref!r}. (Filters and other tags receive the value of a ref.)"
    raise template.TemplateSyntaxError(text)


def carried(ref: DRef[Any]) -> dict[str, str]:
    """What an element carries so that the page can watch the ref: its attributes, or an object in JSON."""
    return {"name": ref.name}


def shown(tag: str, ref: DRef[Any] | str, field: str, own: Mapping[str, str], options: Mapping[str, Any]) -> SafeString:
    """An element with the value as its text. `own` are attributes of the tag, `options` the template's arguments."""
    ref = as_ref(ref)
    words = {key: str(options[key]) for key in OPTIONS if key in options}
    text = render.display(render.field_of(render.current_view(ref), field), **words)
    others = {key: value for key, value in options.items() if key not in words}
    attributes = {**carried(ref), **({"field": field} if field else {}), **own, **words}
    return format_html("<{}{}>{}</{}>", tag, attributes_of(attributes, others), text, tag)


def attributes_of(own: Mapping[str, str], others: Mapping[str, Any]) -> SafeString:
    """`class_` and `aria_live` are the attributes `class` and `aria-live`."""
    named = {key.rstrip("_").replace("_", "-"): str(value) for key, value in others.items()}
    return format_html_join("", ' {}="{}"', {**own, **named}.items())
