"""Makes the members that a request has joined leave when its response ends.

A thread that the request starts is not part of it, because it has a context of its own. A task shares the request's
context, so a task that outlives the response keeps its members until it ends.
"""

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass
from functools import cache

from dref_django.core.hooks import call_chain
from dref_django.core.hooks.current_request import served

from .presence_publisher import PresencePublisher

logger = logging.getLogger("dref_django")


@dataclass(eq=False, slots=True)
class RequestJoin:
    """One `join` during a request. Calling it undoes that join, unless somebody has done so already."""

    key: tuple[PresencePublisher, str, str]
    """The publisher, the name of the list, and the member."""
    task: asyncio.Task[object] | None

    def __call__(self) -> None:
        task = self.task
        if task is not None and not task.done():
            with suppress(RuntimeError):  # its loop is closed, so the task will never end
                task.get_loop().call_soon_threadsafe(task.add_done_callback, lambda _: self())
                return
        self.task = None
        publisher, name, member = self.key
        was_in, _ = publisher.leave(name, member, self)
        if was_in:
            _warn_once()


def add(publisher: PresencePublisher, name: str, member: str) -> RequestJoin | None:
    """Returns the owner for a join that the caller is about to make, or None if the caller is not in a request."""
    request = served()
    if request is None or request.refresh == "socket":
        return None
    _, task = call_chain.here()
    join = RequestJoin((publisher, name, member), task)
    if request.unfinished:
        request.at_end = request.at_end or []
        request.at_end.append(join)
        return join
    take(*join.key)  # the next `leave` is about this join, and not about one that has ended with the response
    return None


def take(publisher: PresencePublisher, name: str, member: str) -> RequestJoin | None:
    """Returns and forgets the latest join of the member in the caller's request, if there is one.

    It may have ended with the response. A late `leave` must then not undo the join of another request.
    """
    for join in reversed(_at_end()):
        if isinstance(join, RequestJoin) and join.key == (publisher, name, member):
            discard(join)
            return join
    return None


def discard(join: RequestJoin | None) -> None:
    """Forgets a join of the caller's request."""
    with suppress(ValueError):
        _at_end().remove(join)


def _at_end() -> list[object]:
    return getattr(served(), "at_end", None) or []


@cache
def _warn_once() -> None:
    logger.warning(
        "dref: a request called Presence.join() without leave(), so the member left when the response ended. To list "
        "who has a page open, use {% dref_presence %}. To keep a member until its process exits, pass "
        "outlive_request=True"
    )
