"""Resets the callback thread whenever it passes from one of the project's callbacks to another.

So no callback inherits another's schema, language or context variables, while a project's only callback keeps what it
has activated.
"""

import weakref
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass
from types import MethodType
from typing import Any

from dref_django.core.concurrency.shared_clients import current_clients, reuse_clients
from dref_django.core.concurrency.thread_state import reset_thread

_last_owner: Callable[[], object] | None = None
_context = Context()
"""The context variables of the last owner."""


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
    global _last_owner, _context
    owner = callback.owner if type(callback) is Owned else callback
    if owner is None:
        return callback(*args)
    if not _was_last(owner):
        clients = _context.copy().run(current_clients)  # a copy, because `dref_changed` nests these calls
        _context = Context()
        _context.run(reuse_clients, clients)
        _context.run(reset_thread)
        _last_owner = _reference_to(owner)
    return _context.run(callback, *args)


def _was_last(owner: object) -> bool:
    if _last_owner is None:
        return False
    if type(owner) is MethodType:  # each access to a method creates a new object
        return owner == _last_owner()
    return owner is _last_owner()


def _reference_to(owner: object) -> Callable[[], object]:
    """Returns a reference that is weak if possible: the owner may hold a lock that its collection would release."""
    try:
        if type(owner) is MethodType:
            return weakref.WeakMethod(owner)
        return weakref.ref(owner)
    except TypeError:  # it has __slots__
        return lambda: owner


def forget_owner() -> None:
    """Starts without an owner, in a forked child."""
    global _last_owner, _context
    _last_owner = None
    _context = Context()  # the parent's thread may be inside the old one, which no other thread could then enter
