"""The tags `dref` and `dref_flag`: a value as text, and content that a value shows or hides."""

from __future__ import annotations

from typing import Any

from django import template
from django.template import Context
from django.utils.html import format_html
from django.utils.safestring import SafeString

from dref_django.live import render
from dref_django.live.flags import PREFIX as FLAG_PREFIX
from dref_django.refs.in_templates import value_of
from dref_django.refs.ref import DRef
from dref_django.rollouts.flag import Flag

from .elements import as_ref, attributes_of, shown
from .if_flag import is_on_for_visitor


def dref(ref: DRef[Any] | str, field: str = "", **options: Any) -> SafeString:
    """The current value of a ref (or of the ref of that name), escaped, in an element that dref.js keeps current.

    `field` is a dotted path into the value; `format="number"` groups digits; `on`, `off` are shown for a boolean,
    `empty` where there is no value. While the back end is down it shows the default, else `empty`. Further keyword
    arguments become attributes (`class`, `id`, `aria_live`).
    """
    return shown("dref-value", ref, field, {}, options)


def dref_flag(
    context: Context, content: str, ref: DRef[Any] | str, field: str = "", when: str = "on", **attributes: Any
) -> SafeString:
    """Shows its content while the value is on (true, not zero, not empty), with `when="off"` while it is not.

    A flag with a rollout is evaluated for the visitor. The content is always sent and only hidden, so do not use this
    tag for secrets.
    """
    if when not in {"on", "off"}:
        raise template.TemplateSyntaxError(f"dref_flag: when must be 'on' or 'off', not {when!r}.")
    ref = as_ref(ref)
    name = ref.name
    if isinstance(ref, Flag) and ref.can_roll_out and value_of(ref.rollout) is not None:
        name, is_on = FLAG_PREFIX + name, is_on_for_visitor(ref, context)
    else:
        is_on = bool(render.field_of(render.current_view(ref), field))
    own = {"name": name, **({"field": field} if field else {}), **({"when": when} if when == "off" else {})}
    hidden = " hidden" if is_on == (when == "off") else ""
    return format_html("<dref-flag{}{}>{}</dref-flag>", attributes_of(own, attributes), hidden, content)
