"""Builds the default name for a view's `@limit` that has no `name=`, such as "shop.views.login:ip".

All processes must compute the same name, and a deploy should keep it, so it has no rate, line number or memory address.
Where different limits would get one name, the later ones are numbered in the order of their declaration. The order of
requests differs between processes, so it is never used: limits that only it could tell apart share a name, and a
warning is logged.
"""

import inspect
import logging
from collections import Counter
from collections.abc import Callable, Hashable
from functools import partial
from hashlib import blake2b
from types import FrameType
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.http import HttpRequest

from dref_django.backends.named import LONGEST_NAME
from dref_django.core.concurrency.mutex import new_mutex
from dref_django.core.process import lifecycle

logger = logging.getLogger("dref_django")

type Numbers = dict[str, dict[Hashable, int]]
"""For each default name, the sequence number (1, 2, ...) of each limit that has asked for that name."""

_numbers: Final[Numbers] = {}
_numbers_of_classes: Final[WeakKeyDictionary[type, Numbers]] = WeakKeyDictionary()
_imports: Final[dict[object, tuple[object, Counter[str]]]] = {}
"""For each module, the spec of its last import, and how often that import has asked for each name."""
_warned: Final[set[str]] = set()
_mutex = new_mutex()


def default_name(view: Callable[..., Any], by: str | Callable[..., Any], options: Hashable, caller: FrameType) -> str:
    """Returns the name for a view's `@limit` that has no `name=`, such as "shop.views.login:ip".

    `method_decorator` applies `@limit` anew for each request, so a method's limits are told apart by their `options`.
    """
    name = f"{_path(view)}:{by if isinstance(by, str) else _path(by).rpartition('.')[2]}"
    if (owner := _class_of_method(view)) is not None:
        number = _number_in_class(name, owner, options)
    elif (module := _running_module(caller)) is not None:
        number = _number_in_module(name, module)
    else:
        number = 0
        _warn(name, "is applied during a request")
    name += "" if number == 1 else f"#{number}"
    if len(name) > LONGEST_NAME:
        name = f"{blake2b(name.encode(), digest_size=4).hexdigest()}~{name[9 - LONGEST_NAME :]}"
    return name


def innermost(view: Any) -> Any:
    """Strips a view's decorators, but stops at a bound method or `partial`, which knows the view's instance."""
    return inspect.unwrap(view, stop=lambda each: isinstance(each, partial) or inspect.ismethod(each))


def _class_of_method(view: Any) -> type | None:
    """Returns the view's class if `view` is a method that `method_decorator` has wrapped, or else None."""
    inner = innermost(view)
    if isinstance(inner, partial) and hasattr(inner, "__wrapped__") and inspect.ismethod(inner.func):
        return type(inner.func.__self__)
    return None


def _number_in_module(name: str, module: dict[str, Any]) -> int:
    """Returns 1 for the first `@limit` with the default name `name`, 2 for the next, etc. Reloads keep the numbers."""
    called, spec = module.get("__name__"), module.get("__spec__")
    with _mutex:
        if called not in _imports or _imports[called][0] is not spec:
            _imports[called] = spec, Counter()
        asked = _imports[called][1]
        asked[name] += 1
        numbers = _numbers.setdefault(name, {})
        return numbers.setdefault((called, asked[name]), len(numbers) + 1)


def _number_in_class(name: str, owner: type, options: Hashable) -> int:
    with _mutex:
        own = _numbers_of_classes.setdefault(owner, {})
        has_namesake = name not in own and any(name in others for others in _numbers_of_classes.values())
        numbers = own.setdefault(name, {})
        number = numbers.setdefault(options, len(_numbers.get(name, ())) + len(numbers) + 1)
    if has_namesake:
        _warn(name, "is in a method_decorator of several classes with one name")
    return number


def _running_module(frame: FrameType | None) -> dict[str, Any] | None:
    """Returns the globals of the nearest module whose top-level code is running in the call stack of `frame`.

    Returns None if a nearer function has an `HttpRequest` argument, or if there is no such module, as in a new thread.
    """
    while frame is not None and frame.f_code.co_name != "<module>":
        named, star, _, values = inspect.getargvalues(frame)
        rest = values.get(star or "")
        arguments = (*map(values.get, named), *(rest if type(rest) is tuple else ()))
        if any(issubclass(type(each), HttpRequest) for each in arguments):  # `isinstance` would load lazy objects
            return None
        frame = frame.f_back
    return None if frame is None else frame.f_globals


def _warn(name: str, why: str) -> None:
    if name not in _warned:
        _warned.add(name)
        logger.warning(
            "dref: the limit of %r %s, so it shares its counts with others like it. Give @limit a name.",
            name,
            why,
            extra={"dref_event": "limit_unnamed"},
        )


def _path(view: Any) -> str:
    if isinstance(view, type):
        return f"{view.__module__}.{view.__qualname__}"
    if (made_by := getattr(view, "view_class", None) or getattr(view, "cls", None)) is not None:  # `as_view`
        return f"{made_by.__module__}.{made_by.__name__}"
    view = innermost(view)
    if isinstance(view, partial):
        return _path(view.func)
    if inspect.ismethod(view):
        owner = view.__self__ if isinstance(view.__self__, type) else type(view.__self__)
        return f"{_path(owner)}.{view.__name__}"
    if inspect.isfunction(view):
        return f"{view.__module__}.{view.__qualname__}".replace(".<locals>", "")
    return _path(type(view))


def _after_fork() -> None:
    global _mutex
    _mutex = new_mutex()


lifecycle.register(lifecycle.Stage.PROCESS, after_fork=_after_fork)
