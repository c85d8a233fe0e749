"""Names the limit of a view that was given no name: "shop.views.login:ip".

All processes must come to the same name, and a deploy should keep it, so it holds no rate, line number or address in
memory. Where different limits would get one name, the later ones are numbered in the order of their declaration.
"""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable, Hashable
from functools import partial
from hashlib import blake2b
from typing import Any, Final

from dref_django.core import lifecycle

from .limit import LONGEST_NAME

_numbers: Final[dict[str, dict[Hashable, int]]] = {}
_mutex = threading.Lock()


def default_name(view: Callable[..., Any], by: str | Callable[..., Any], declaration: Hashable) -> str:
    """`declaration`: what else tells two limits apart.

    Code that decorates a view anew for each request, as `method_decorator` does, gets the same name each time.
    """
    path, traits = _described(view)
    by_path, by_traits = (by, None) if isinstance(by, str) else _described(by)
    name = f"{path}:{by_path.rpartition('.')[2]}"
    with _mutex:
        numbers = _numbers.setdefault(name, {})
        number = numbers.setdefault((traits, by_traits, declaration), len(numbers) + 1)
    name += f"#{number}" if number > 1 else ""
    if len(name) > LONGEST_NAME:
        name = f"{blake2b(name.encode(), digest_size=4).hexdigest()}~{name[9 - LONGEST_NAME :]}"
    return name


def innermost(view: Any) -> Any:
    """The view below its decorators. A partial ends the search: that of `method_decorator` knows the instance."""
    return inspect.unwrap(view, stop=lambda each: isinstance(each, partial) or inspect.ismethod(each))


def _described(view: Any) -> tuple[str, Hashable]:
    """The dotted path of a callable, and what tells it from others with that path."""
    if isinstance(view, type):
        return f"{view.__module__}.{view.__qualname__}", None
    if (made_by := getattr(view, "view_class", None) or getattr(view, "cls", None)) is not None:  # `as_view`
        options = {**getattr(view, "view_initkwargs", {}), **(getattr(view, "actions", None) or {})}
        return f"{made_by.__module__}.{made_by.__name__}", _plain(*options, *options.values())
    view = innermost(view)
    if isinstance(view, partial):
        path, traits = _described(view.func)
        return path, (traits, _plain(*view.args, *view.keywords, *view.keywords.values()))
    if inspect.ismethod(view):
        owner = view.__self__ if isinstance(view.__self__, type) else type(view.__self__)
        return f"{_described(owner)[0]}.{view.__name__}", None
    if inspect.isfunction(view):
        return f"{view.__module__}.{view.__qualname__}".replace(".<locals>", ""), view.__code__
    return _described(type(view))


def _plain(*values: object) -> Hashable:
    """Other objects count only by their type: they may be made anew for each request."""
    return tuple(value if isinstance(value, str | int | type) else type(value) for value in values)


def _after_fork() -> None:
    global _mutex
    _mutex = threading.Lock()


lifecycle.register(lifecycle.Stage.PROCESS, after_fork=_after_fork)
