"""Changes that wait for the commit of the database transaction: `ref.on_commit().increment()`.

Each is one of Django's own `on_commit` hooks, so Django decides when it runs: after the outermost commit, in order; at
once outside a transaction; never after a rollback.

Inside a `transaction()` of refs the change also depends on that: it is dropped with a block that fails, so a function
that runs again counts once. If no database transaction is open, it waits for the end of the `transaction()` instead.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Protocol, TypeVar

from django.db import transaction

from dref_django.backends.recipes import Flow
from dref_django.core.clock import Duration

from . import unit_of_work
from .base import checked_amount
from .blocks import Scope

if TYPE_CHECKING:
    from .counter import BufferedCounter, Counter
    from .ref import DRef

logger = logging.getLogger("dref_django")

T = TypeVar("T")


class Runs(Protocol):
    """A ref or a series."""

    @property
    def name(self) -> str: ...

    def _run(self, flow: Flow[T]) -> T: ...

    async def _arun(self, flow: Flow[T]) -> T: ...


class Deferred(NamedTuple):
    """A change that waits for the end of a `transaction()` of refs."""

    scope: Scope
    ref: Runs
    flow: Flow[Any]
    robust: bool

    @contextmanager
    def logged_if_robust(self) -> Iterator[None]:
        try:
            yield
        except Exception:
            if not self.robust:
                raise
            logger.exception("dref: %r.on_commit() failed after its transaction() had committed", self.ref)


def apply_deferred(unit: unit_of_work.UnitOfWork) -> None:
    for change in unit.deferred:
        if not change.scope.is_undone:
            with change.logged_if_robust():
                change.ref._run(change.flow)


async def aapply_deferred(unit: unit_of_work.UnitOfWork) -> None:
    for change in unit.deferred:
        if not change.scope.is_undone:
            with change.logged_if_robust():
                await change.ref._arun(change.flow)


def after_commit(ref: Runs, flow: Flow[Any], using: str | None, robust: bool) -> None:
    scope = unit_of_work.current.get()
    if scope is not None and not scope.unit.ended and not transaction.get_connection(using).in_atomic_block:
        scope.unit.deferred.append(Deferred(scope, ref, flow, robust))
        return

    def apply() -> None:
        if scope is not None and scope.is_undone:
            return
        with unit_of_work.outside():  # the database has committed, even if a transaction() of refs fails
            ref._run(flow)

    apply.__qualname__ = f"{ref!r}.on_commit"  # Django logs this name if the hook raises
    transaction.on_commit(apply, using=using, robust=robust)


class OnCommit(Generic[T]):
    """The changing methods of a ref, each applied when the transaction commits. They return None.

    Values are checked and encoded at the call, so an invalid value raises at once, and later changes to the object are
    not written. The function given to `update` is called after the commit.
    """

    def __init__(self, ref: DRef[T], using: str | None, robust: bool) -> None:
        self._ref = ref
        self._using = using
        self._robust = robust

    def _later(self, flow: Flow[Any]) -> None:
        after_commit(self._ref, flow, self._using, self._robust)

    def set(self, value: T, *, ttl: Duration | None = None) -> None:
        self._later(self._ref._set(value, ttl))

    def set_if_absent(self, value: T, *, ttl: Duration | None = None) -> None:
        self._later(self._ref._set_if_absent(value, ttl))

    def compare_and_set(self, old: T, new: T) -> None:
        """Sets `new` if the value, after the commit, equals `old`."""
        self._later(self._ref._compare_and_set(self._ref._copy(old), new))

    def update(self, function: Callable[[T], T]) -> None:
        self._later(self._ref._modify(lambda old: (None, function(old))))

    def delete(self) -> None:
        self._later(self._ref._delete())

    def expire(self, ttl: Duration | None) -> None:
        self._later(self._ref._expire(ttl))


class CounterOnCommit(OnCommit[int]):
    _ref: Counter | BufferedCounter

    def increment(self, amount: int = 1) -> None:
        self._later(self._ref._add(amount))

    def decrement(self, amount: int = 1) -> None:
        self._later(self._ref._add(-checked_amount(self._ref.name, amount)))


class FlagOnCommit(OnCommit[bool]):
    def toggle(self) -> None:
        self.update(lambda on: not on)
