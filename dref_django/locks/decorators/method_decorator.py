"""Recognises what Django's `method_decorator` passes to a decorator.

It first passes a dummy function. Then, for each call, it passes a partial of the bound method. `inspect` reports the
signature of the unbound method for that partial, so it lists a `self` that the call lacks.
"""

import inspect
from collections.abc import Callable
from functools import partial
from typing import Any

from asgiref.sync import iscoroutinefunction

from dref_django.core import neighbours


def is_dummy(function: object) -> bool:
    """Whether `function` is the empty `dummy` on which Django's `method_decorator` first tries a decorator."""
    is_from_django = getattr(function, "__module__", "") == "django.utils.decorators"
    return is_from_django and getattr(function, "__name__", "") == "dummy"


def is_method_partial(function: Any) -> bool:
    """Whether `function` is the `partial` of a bound method that `method_decorator` creates for each call."""
    return type(function) is partial and hasattr(function, "__wrapped__") and not (function.args or function.keywords)


def instance_of(function: Callable[..., Any]) -> Any:
    """Returns the method's `self` if `function` comes from `method_decorator`, even via other decorators, else None."""
    inner = inspect.unwrap(function, stop=is_method_partial)
    if is_method_partial(inner) and inspect.ismethod(inner.func) and not inspect.ismethod(inner.__wrapped__):
        return inner.func.__self__
    return None


def missing_arguments(function: Callable[..., Any], signature: inspect.Signature) -> tuple[Any, ...]:
    """Returns the arguments that `signature` lists but a call does not pass: `(instance,)` or `()`.

    Django's `method_decorator` passes a bound method whose signature still lists `self`.
    """
    instance = instance_of(function)
    if instance is None:
        return ()
    first = next(iter(signature.parameters.values()), None)
    if first is None or first.kind is first.VAR_POSITIONAL:
        return ()
    return (instance,)


def is_async(function: Callable[..., Any]) -> bool:
    """Whether the function's result must be awaited. This includes an async view's `dispatch`, a plain function."""
    if iscoroutinefunction(function):
        return True
    if getattr(function, "__name__", "") != "dispatch":
        return False
    return bool(getattr(instance_of(function), "view_is_async", False))


def dotted_path(function: Callable[..., Any]) -> str:
    """Returns the default name of a function's lock.

    A method that a view inherits from Django is named after the decorated class. Else all views would share one lock.
    """
    instance = instance_of(function)
    frameworks = tuple(neighbours.view_packages)
    if instance is not None and function.__module__.startswith(frameworks):
        for owner in reversed(type(instance).__mro__):
            method = vars(owner).get(function.__name__)
            if method is None or owner.__module__.startswith(frameworks):
                continue
            if inspect.unwrap(method) is inspect.unwrap(function):
                return f"{owner.__module__}.{owner.__qualname__}.{function.__name__}"
    return f"{function.__module__}.{function.__qualname__}"
