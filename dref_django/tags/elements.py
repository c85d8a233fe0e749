"""What all tags share: how they get their ref, and how they write the element that follows it."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from django import template
from django.template import Context
from django.template.base import FilterExpression
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString

from dref_django.backends import settings as conf
from dref_django.exceptions import DRefError
from dref_django.live.access import tickets
from dref_django.live.protocol.json_view import to_json, view_of
from dref_django.live.rendering import render
from dref_django.live.rendering.parts import Part
from dref_django.logs import catalog as logs
from dref_django.refs.declared import known_ref
from dref_django.refs.in_templates import refs_as_they_are
from dref_django.refs.internal import decode_watched
from dref_django.refs.ref import DRef, ref_for
from dref_django.series.catalog import declaring_alias

from .rights import granted

logger = logging.getLogger("dref_django")

OPTIONS: Final = ("format", "on", "off", "empty")
_TABLE_PART: Final = re.compile(
    r"(?:\s|<!--.*?-->|</?dref-flag[^>]*>)*+<(tr|td|th|thead|tbody|tfoot|caption|col|colgroup|option|optgroup)[\s/>]",
    re.DOTALL | re.IGNORECASE,
)


class RefArgument:
    """The first argument of a tag. It resolves to the ref itself; elsewhere a template resolves a ref to its value."""

    def __init__(self, expression: FilterExpression) -> None:
        self._expression = expression

    def resolve(self, context: Context) -> Any:
        with refs_as_they_are():
            return self._expression.resolve(context)


def as_ref(ref: object, using: str = conf.DEFAULT_ALIAS) -> DRef[Any]:
    """`using` is the back end in which a name is looked up."""
    if isinstance(ref, DRef):
        return ref
    if isinstance(ref, str):
        if not ref:
            warn_once("a tag got an empty name, so it shows no value. Is its variable missing from the context?")
        elif (alias := declaring_alias(ref)) and known_ref(ref, using) is None:
            warn_once(
                f"a tag takes {ref!r} for a ref, but it is a series: only dref and dref_chart show it, using={alias!r}"
            )
        elif logs.declaring_alias(ref) and known_ref(ref, using) is None:
            warn_once(f"a tag takes {ref!r} for a ref, but it is a log: pass the Log itself to dref_block")
        return ref_for(ref, using)
    text = f"a tag of dref takes a ref or its name, not {ref!r}. (Filters and other tags receive the value of a ref.)"
    raise template.TemplateSyntaxError(text)


def carried(
    ref: DRef[Any], *fields: str, prefix: str = "", is_truth: bool = False, view: str | None = None
) -> dict[str, str]:
    """What an element carries so that any process can serve the ref to it: its attributes, or an object in JSON.

    `fields` are the paths that it shows ("" for the whole value), and `is_truth` says that it shows only whether they
    are on. The visitor's right covers these parts and no others, and so does the default that goes along.
    `prefix` makes it watch something derived from the ref, such as a flag's result for the visitor.
    `view` is the path that renews the right, if that is not the request's.
    """
    part = Part(prefix + ref.name, fields or ("",), is_truth)
    right = granted(part, ref.using, view) if ref.name else {}
    found = {"name": part.whole, **right}
    if ref.using != conf.DEFAULT_ALIAS:
        found["data-using"] = ref.using
    try:
        if ticket := tickets.issue(ref, prefix):
            found["data-ticket"] = ticket
        if fields and not tickets.is_of_a_row(ref) and (default := decode_watched(ref, None)) is not None:
            found["data-default"] = to_json((part if right else part._replace(is_truth=False)).of(view_of(default)))
    except DRefError as error:
        warn_once(f"a page gets {ref.name!r} without its type or default: {error}")
    return found


def needs_its_parent(html: str) -> str:
    """The name of the element with which `html` begins, if no element of ours can stand around that one; else ""."""
    found = _TABLE_PART.match(html)
    return found[1].lower() if found else ""


@lru_cache(1_000)
def warn_once(problem: str) -> None:
    """For a mistake in a template, which every request would meet."""
    logger.warning("dref: %s", problem)


def shown(
    tag: str,
    ref: DRef[Any] | str,
    field: str,
    own: Mapping[str, str],
    options: Mapping[str, Any],
    context: Context | None = None,
) -> SafeString:
    """An element with the value as its text. `own` are attributes of the tag, `options` the template's arguments."""
    options = dict(options)
    ref = as_ref(ref, options.pop("using", conf.DEFAULT_ALIAS))
    words: dict[str, str] = {key: str(options[key]) for key in OPTIONS if key in options}
    text, formats = render.shown(ref, field, words, context)
    others = {key: value for key, value in options.items() if key not in words}
    attributes = {**carried(ref, field), **({"field": field} if field else {}), **own, **words, **formats}
    return format_html("<{}{}>{}</{}>", tag, attributes_of(attributes, others), text, tag)


def attributes_of(own: Mapping[str, str], others: Mapping[str, Any]) -> SafeString:
    """`class_` and `aria_live` are the attributes `class` and `aria-live`."""
    named = {key.rstrip("_").replace("_", "-"): str(value) for key, value in others.items()}
    return format_html_join("", ' {}="{}"', {**own, **named}.items())
