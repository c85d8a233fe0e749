"""Finds what a wrapper replaces on one class, such as a project's model or middleware."""

from collections.abc import Callable
from typing import Any


def unwrapped(cls: Any, name: str) -> Callable[..., Any]:
    """Returns the method `name` of `cls` for a wrapper to call. Get it before you install the wrapper.

    An inherited one is looked up at each call: it depends on the instance's class, and another package may patch it.
    """
    own: Callable[..., Any] | None = vars(cls).get(name)

    def inherited(self: Any, *args: Any, **kwargs: Any) -> Any:
        return getattr(super(cls, self), name)(*args, **kwargs)

    return own or inherited


def is_kind_of(middleware: object, name: str) -> bool:
    """Whether a middleware has the hooks of Django's class `name`. Some packages ship a copy, and not a subclass."""
    if not hasattr(middleware, "process_request") or not hasattr(middleware, "process_response"):
        return False
    return any(base.__name__ == name for base in getattr(middleware, "__mro__", ()))
