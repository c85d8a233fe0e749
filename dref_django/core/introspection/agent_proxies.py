"""Finds the function behind the proxy with which monitoring agents trace calls."""

from typing import Any

from dref_django.core import neighbours


def behind_proxies(function: Any) -> Any:
    """Returns what an agent has wrapped, such as the result of `as_view()` under Datadog, or else `function` itself."""
    proxies = neighbours.proxy_classes
    while any(kind.__name__ in proxies for kind in type(function).__mro__) and hasattr(function, "__wrapped__"):
        function = function.__wrapped__
    return function
