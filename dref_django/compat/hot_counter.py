"""Supports the deprecated `Counter(stripes=)` and `HotCounter`, by first adding the old stripes into one entry."""

from __future__ import annotations

from typing import Any, TypeVar
from weakref import WeakSet

from dref_django.backends import settings as conf
from dref_django.backends.flows import Flow, adrive, drive, refuse_running_loop
from dref_django.core.clock import Duration
from dref_django.core.deprecation import warn_deprecated
from dref_django.refs.counter import BufferedCounter
from dref_django.refs.internal import incrementing_unbuffered
from dref_django.streams.callback_owners import internal
from dref_django.streams.callbacks import call_back
from dref_django.streams.stream import Stream

from .stripes import MAX_STRIPES, add_up

R = TypeVar("R")

_buffering: WeakSet[Flow[Any]] = WeakSet()
"""The flows that only add to this process's buffer. They must work while the backend cannot be reached."""


class _AnyBufferedCounter(type):
    def __instancecheck__(cls, instance: object) -> bool:
        """Treats every `BufferedCounter` as a `HotCounter`, which `Counter(flush_interval=)` used to return."""
        return isinstance(instance, BufferedCounter) if cls is HotCounter else super().__instancecheck__(instance)


class HotCounter(BufferedCounter, metaclass=_AnyBufferedCounter):
    """A deprecated counter whose `increment` returns None. It is buffered only if `flush_interval` is given."""

    _added_up_for: object = None
    """The binding to the backend for which the stripes have already been added up, if any."""
    _has_counted = False

    def __init__(
        self,
        name: str | None = None,
        default: int = 0,
        *,
        stripes: int = 1,
        flush_interval: Duration | None = None,
        using: str = conf.DEFAULT_ALIAS,
        group: str | None = None,
    ) -> None:
        if isinstance(stripes, bool) or stripes not in range(1, MAX_STRIPES + 1):
            raise ValueError(f"stripes must be a number from 1 to {MAX_STRIPES}, not {stripes!r}")
        interval = 1.0 if flush_interval is None else flush_interval
        super().__init__(name, default, flush_interval=interval, using=using, group=group)
        self.stripes = stripes
        self._is_buffered = flush_interval is not None

    def __getstate__(self) -> dict[str, Any]:
        return {**super().__getstate__(), "_added_up_for": None}

    def _add(self, amount: int, *conditions: Any, **named: Any) -> Flow[None]:
        flow = super()._add(amount, *conditions, **named)
        if self._is_buffered:
            _buffering.add(flow)
        return flow

    def _count(self, amount: int) -> Flow[None]:
        if not self._is_buffered:
            yield from incrementing_unbuffered(self, amount)
            return
        yield from super()._count(amount)
        if not self._has_counted:
            self._has_counted = True
            call_back(internal(self._add_up_now))  # for those who only watch the counter

    def _run(self, flow: Flow[R]) -> R:
        refuse_running_loop()
        if flow not in _buffering:
            self._add_up_now()
        return super()._run(flow)

    async def _arun(self, flow: Flow[R]) -> R:
        if flow not in _buffering:
            await adrive(self._bind().backend, self._add_up())
        return await super()._arun(flow)

    def _peek(self, in_loop: bool = False) -> Flow[int]:
        bound = self._bind()
        if self._added_up_for is not bound and not bound.in_transaction():
            value = yield from super()._peek(in_loop)  # notices an outage sooner than adding up would
            bound.entry = None  # or the next peek() would return this part of the sum
            if bound.hub.is_unreachable:
                return value
        self._add_up_now()
        return (yield from super()._peek(in_loop))

    def changes(self, **options: Any) -> Stream[int]:
        self._add_up_now()
        return super().changes(**options)

    def _add_up_now(self) -> None:
        drive(self._bind().backend, self._add_up(), in_loop=True)

    def _add_up(self) -> Flow[None]:
        """Merges the extra entries ("stripes") of an earlier release into the counter, once for each backend.

        It runs on the backend itself, because a `transaction()` cannot span the slots of a Redis Cluster.
        """
        bound = self._bind()
        if self._added_up_for is not bound:
            reply = yield from add_up(bound.backend, self.name, self.stripes, self._default)
            if not bound.backend.is_joined():  # the database may still roll back
                bound.hub.note(self.name, reply.version, reply.data, reply.left)
                self._added_up_for = bound


def counter(*args: Any, **options: Any) -> HotCounter:
    """Returns a `HotCounter` with a deprecation warning, for `Counter()` with `stripes=` or `flush_interval=None`."""
    old = "Counter(stripes=)" if "stripes" in options else "Counter(flush_interval=None)"
    warn_deprecated(old, "Counter() or Counter(flush_interval=seconds), once `manage.py dref upgrade` finds no stripes")
    return HotCounter(*args, **options)
