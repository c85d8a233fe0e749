"""Resets the callback thread whenever it passes from one of the project's callbacks to another.

So no callback inherits another's tenant or language, while a project's only callback keeps what it has activated.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from dref_django.core.concurrency.leftovers import reset_thread

_last_owner: Callable[[], object] | None = None


@dataclass(frozen=True)
class Owned:
    """A callback that counts as part of `owner`, such as an election. Any other callback is its own owner."""

    function: Callable[..., Any]
    owner: object

    def __call__(self, *args: Any) -> Any:
        return self.function(*args)


def internal(function: Callable[..., Any]) -> Owned:
    """Marks a callback that runs none of the project's code, so that it causes no reset."""
    return Owned(function, owner=None)


def call_as_owner(callback: Callable[..., Any], *args: Any) -> Any:
    """Calls a callback, after resetting the thread if another owner used it last. Runs on the callback thread."""
    global _last_owner
    owner = callback.owner if type(callback) is Owned else callback
    is_same = _last_owner is not None and _last_owner() is owner
    if owner is not None and not is_same:
        reset_thread()
        try:
            _last_owner = weakref.ref(owner)  # it may refer to a lock, which is released when it is collected
        except TypeError:  # a callable with __slots__
            _last_owner = lambda: owner  # noqa: E731
    return callback(*args)
