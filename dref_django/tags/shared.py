"""Renders the content of a block with `shared=True` as its refreshes will: for an anonymous visitor."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from django.template import Context

is_inside: Final[ContextVar[bool]] = ContextVar("dref_django.tags.shared", default=False)
"""Blocks in a shared block are shared, too. They would else change between two looks."""


@contextmanager
def without_visitor(context: Context) -> Iterator[None]:
    """Hides what Django's context processors know of the visitor. A view's own `user` or `messages` stays."""
    request: Any = getattr(context, "request", None)
    hidden: dict[str, Any] = {"csrf_token": ""}
    if hasattr(request, "_messages") and context.get("messages") is request._messages:
        hidden["messages"] = []
    if hasattr(request, "user"):
        from django.contrib.auth.context_processors import PermWrapper
        from django.contrib.auth.models import AnonymousUser

        anonymous = copy.copy(request)
        vars(anonymous).update(user=AnonymousUser(), session={}, COOKIES={})
        hidden |= {"request": anonymous, "perms": PermWrapper(anonymous.user)}
        if context.get("user") is request.user:
            hidden["user"] = anonymous.user
    before = is_inside.set(True)
    try:
        with context.push(hidden):
            yield
    finally:
        is_inside.reset(before)
