"""Tells whether the HTML that a template is rendering may be served to other visitors."""

import inspect
from collections.abc import Iterator
from contextvars import ContextVar
from types import CodeType
from typing import Final

from django.template import Node
from django.templatetags.cache import CacheNode

from dref_django.core import neighbours

_CACHE_WRITES: Final = frozenset({"set", "get_or_set"})

in_shared_block: Final[ContextVar[bool]] = ContextVar("dref_in_shared_block", default=False)
"""Whether a shared block is being rendered. Blocks inside it are shared too, or their content would alternate."""


def is_shared() -> bool:
    """Whether the caller is inside a cached fragment, or a `{% dref_block %}` with `shared=True`."""
    return in_shared_block.get() or is_in_cached_fragment()


def is_in_cached_fragment() -> bool:
    """Whether the caller is inside `{% cache %}` or a cached component, whose HTML outlives this rendering.

    That tag leaves no trace in the context, and may stand in a template that includes this one.
    """
    return is_inside(CacheNode) or bool(neighbours.ask("is_in_cached_component"))


def is_inside(tag: type[Node]) -> bool:
    """Whether a template node of the class `tag` is being rendered further up the call stack."""
    for code in (tag.render.__code__, *_storing_code(tag)):
        frame = inspect.currentframe()
        while frame is not None and frame.f_code is not code:
            frame = frame.f_back
        if frame is not None:
            return True
    return False


def _storing_code(tag: type[Node]) -> Iterator[CodeType]:
    """Yields the code of each subclass's `render` that writes to a cache itself, as that of django-components does.

    Others may skip Django's method to bypass the cache, as Wagtail's does. A write inside a helper is not seen.
    """
    for subclass in tag.__subclasses__():
        render = inspect.unwrap(subclass.render)  # a decorator's wrapper does not show what the method calls
        if inspect.isfunction(render) and not _CACHE_WRITES.isdisjoint(render.__code__.co_names):
            yield render.__code__
        yield from _storing_code(subclass)
