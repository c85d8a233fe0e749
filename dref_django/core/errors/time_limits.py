"""Recognises the exception with which a task queue ends a task at its time limit.

It is raised only once, so a task runs on if we catch its limit. Those of Dramatiq and gevent need no care, because they
do not derive from `Exception`.
"""

from collections.abc import Callable, Iterable

from dref_django.core import neighbours


def is_time_limit(error: BaseException) -> bool:
    return any(f"{kind.__module__}.{kind.__name__}" in neighbours.time_limits for kind in type(error).__mro__)


def is_interruption(error: BaseException) -> bool:
    """Whether `error` is the time limit of any task queue, Ctrl-C, or another exception that is not an `Exception`."""
    return is_time_limit(error) or not isinstance(error, Exception)


def raise_if_time_limit(error: BaseException) -> None:
    """Raises a task's time limit, if that is the caught `error` or its direct cause."""
    for each in (error, error.__cause__):
        if each is not None and is_time_limit(each):
            raise each


def call_for_each[T](function: Callable[[T], object], items: Iterable[T]) -> None:
    """Calls `function` with each item. A time limit that interrupts one call is raised after the other calls."""
    rest = iter(items)
    try:
        for item in rest:
            function(item)
    except Exception as error:
        if is_time_limit(error):
            for item in rest:
                function(item)
        raise
