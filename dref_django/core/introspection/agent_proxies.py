"""Finds the function behind a proxy of the library wrapt, with which monitoring agents trace calls."""

from typing import Any, Final

_PROXIES: Final = frozenset({"FunctionWrapper", "BoundFunctionWrapper"})
"""The names of wrapt's classes. Agents bring their own copies of wrapt, so there is no one class to compare with."""


def behind_proxies(function: Any) -> Any:
    """Returns what an agent has wrapped, such as the result of `as_view()` under Datadog, or else `function` itself."""
    while any(kind.__name__ in _PROXIES for kind in type(function).__mro__) and hasattr(function, "__wrapped__"):
        function = function.__wrapped__
    return function
