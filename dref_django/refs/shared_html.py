"""Tells whether the HTML that a template is rendering may be served to other visitors."""

import inspect
import sys
from collections.abc import Iterator
from contextvars import ContextVar
from types import CodeType
from typing import Any, Final

from django.template import Node
from django.templatetags.cache import CacheNode

_CACHE_WRITES: Final = frozenset({"set", "get_or_set"})
_COMPONENTS: Final = "django_components.component_render"

in_shared_block: Final[ContextVar[bool]] = ContextVar("dref_in_shared_block", default=False)
"""Whether a shared block is being rendered. Blocks inside it are shared too, or their content would alternate."""


def is_shared() -> bool:
    """Whether the caller is inside a cached fragment, or a `{% dref_block %}` with `shared=True`."""
    return in_shared_block.get() or is_in_cached_fragment()


def is_in_cached_fragment() -> bool:
    """Whether the caller is inside `{% cache %}` or a cached component, whose HTML outlives this rendering.

    That tag leaves no trace in the context, and may stand in a template that includes this one.
    """
    if is_inside(CacheNode):
        return True
    return _COMPONENTS in sys.modules and any(each.cache.enabled for each in _enclosing_components())


def _enclosing_components() -> Iterator[Any]:
    """Yields the components of django-components whose HTML will contain the caller's.

    The package renders a child after its parent has returned, so only its queue knows them. The context does not: the
    content of a slot has that of the template which fills it.
    """
    module = vars(sys.modules[_COMPONENTS])
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals is module:
            variables = frame.f_locals
            if variables.get("component") is not None:  # it is preparing its data
                yield variables["component"]
            item = variables.get("item_id")
            while item is not None:
                if (component := module["component_instance_cache"].get(item.component_id)) is not None:
                    yield component
                item = variables["child_to_parent"].get(item)
        frame = frame.f_back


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
