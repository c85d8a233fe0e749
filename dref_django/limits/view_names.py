"""Builds the default name for a view's `@limit` that has no `name=`, such as "shop.views.login:ip".

All processes must compute the same name, and a deploy should keep it, so it has no rate, line number or memory address.
Where different limits would get one name, the later ones are numbered in the order of their declaration. The order of
requests differs between processes, so it is never used: limits that only it could tell apart raise an error.
"""

import inspect
from collections import Counter
from collections.abc import Callable, Hashable
from functools import partial
from hashlib import blake2b
from itertools import count
from types import FrameType, FunctionType
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest

from dref_django.backends.named import LONGEST_NAME
from dref_django.core.concurrency.mutex import new_mutex
from dref_django.core.process import lifecycle


class Origin(NamedTuple):
    """A call of `limit()`. Calls in one function have one `place`, because they may choose the rate of one limit."""

    place: str
    using: str
    periods: list[int]


def place_of(frame: FrameType) -> str:
    """Returns the file and first line of the function that runs in `frame`, or the current line of a module."""
    code = frame.f_code
    line = frame.f_lineno if code.co_name == "<module>" else code.co_firstlineno
    return f"{code.co_filename}:{line}"


type Numbers = dict[str, dict[Hashable, int]]
"""For each default name, the sequence number (1, 2, ...) of each limit that has asked for that name."""

_numbers: Final[Numbers] = {}
_numbers_of_classes: Final[WeakKeyDictionary[type, Numbers]] = WeakKeyDictionary()
_imports: Final[dict[object, tuple[object, Counter[str]]]] = {}
"""For each module, the spec of its last import, and how often that import has asked for each name."""
_class_paths: Final[WeakKeyDictionary[type, str]] = WeakKeyDictionary()
_declarations: Final = count(1)
_origins: Final[dict[tuple[str, str, int], Origin]] = {}
"""The first limit that a request has applied, by its name, backend and period. Each period has its own counts."""
_mutex = new_mutex()


def default_name(
    view: Callable[..., Any], by: str | Callable[..., Any], options: Hashable, origin: Origin, caller: FrameType
) -> str:
    """Returns the name for a view's `@limit` that has no `name=`, such as "shop.views.login:ip".

    `method_decorator` applies `@limit` anew for each request, so a method's limits are told apart by their `options`
    and by their place among its decorators.
    """
    name = f"{_path(view)}:{by if isinstance(by, str) else _path(by).rpartition('.')[2]}"
    if (owner := _class_of_method(view)) is not None:
        name = name.replace(_path(owner), _numbered_path(owner), 1)
        number = _number_in_class(name, owner, (options, _depth(view)))
    elif (module := _running_module(caller)) is not None:
        number = _number_in_module(name, module)
    else:
        number = 0
        _reserve(name, origin)
    name += "" if number == 1 else f"#{number}"
    if len(name) > LONGEST_NAME:
        name = f"{blake2b(name.encode(), digest_size=4).hexdigest()}~{name[9 - LONGEST_NAME :]}"
    return name


def note_declaration(dummy: Any, caller: FrameType) -> None:
    """Numbers a use of `method_decorator`, which copies the attributes of its `dummy` function to the method."""
    if _running_module(caller) is not None:
        dummy.dref_limit_declaration = next(_declarations)


def innermost(view: Any) -> Any:
    """Strips a view's decorators, but stops at a bound method or `partial`, which knows the view's instance."""
    return inspect.unwrap(view, stop=lambda each: isinstance(each, partial) or inspect.ismethod(each))


def _class_of_method(view: Any) -> type | None:
    """Returns the view's class if `view` is a method that `method_decorator` has wrapped, or else None."""
    inner = innermost(view)
    if isinstance(inner, partial) and hasattr(inner, "__wrapped__") and inspect.ismethod(inner.func):
        return type(inner.func.__self__)
    return None


def _depth(view: Any) -> int:
    """Returns the number of decorators around a view."""
    wrappers: list[object] = []
    inspect.unwrap(view, stop=wrappers.append)
    return len(wrappers)


def _numbered_path(owner: type) -> str:
    """Returns the dotted path of a class, with "#2" etc. if earlier classes with that path have limits of their own."""
    if owner not in _class_paths:
        path = _path(owner)
        declarations = {_last_declaration(each) for each in _relatives(owner) if _path(each) == path}
        own = _last_declaration(owner)
        earlier = sum(0 < each < own for each in declarations)
        _class_paths[owner] = f"{path}#{earlier + 1}" if earlier else path
    return _class_paths[owner]


def _relatives(owner: type) -> set[type]:
    """Returns all classes that share a base class with `owner`, other than `object`."""
    found: set[type] = set()
    waiting = list(owner.__mro__[:-1])
    while waiting:
        if (each := waiting.pop()) not in found:
            found.add(each)
            waiting += type.__subclasses__(each)
    return found


def _last_declaration(owner: type) -> int:
    """Returns the highest number that `note_declaration` has given to a method of the class, or 0."""
    methods = [each for base in owner.__mro__ for each in list(vars(base).values()) if type(each) is FunctionType]
    return max((getattr(each, "dref_limit_declaration", 0) for each in methods), default=0)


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
        numbers = _numbers_of_classes.setdefault(owner, {}).setdefault(name, {})
        return numbers.setdefault(options, len(_numbers.get(name, ())) + len(numbers) + 1)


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


def _reserve(name: str, origin: Origin) -> None:
    for period in origin.periods:
        first = _origins.setdefault((name, origin.using, period), origin)
        if first.place != origin.place:
            raise ImproperlyConfigured(
                f"The limits at {first.place} and {origin.place} would share their counts, because both are applied "
                f"to {name!r} during a request. Give each its own name=, or both the same to share them."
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
