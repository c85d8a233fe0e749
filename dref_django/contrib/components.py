"""django-components: tells whether a component that caches its HTML is being rendered."""

import inspect
import sys
from collections.abc import Iterator
from typing import Any


def is_in_cached_component() -> bool:
    return any(each.cache.enabled for each in _enclosing_components())


def _enclosing_components() -> Iterator[Any]:
    """Yields the components of django-components whose HTML will contain the caller's.

    The package renders a child after its parent has returned, so only its queue knows them. The context does not: the
    content of a slot has that of the template which fills it.
    """
    module = vars(sys.modules["django_components.component_render"])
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
