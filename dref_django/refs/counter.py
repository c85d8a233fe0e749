"""Shared integers: `Counter`, and `BufferedCounter` for those that very many requests increment."""

from __future__ import annotations

import asyncio
import logging
import math
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, Unpack, cast, overload

from dref_django.backends import settings as conf
from dref_django.backends.recipes import Flow, new_idempotency_key, refuse_running_loop
from dref_django.core.clock import Duration, any_seconds
from dref_django.core.commands import Add, Status
from dref_django.core.deprecation import compat
from dref_django.core.hooks.current_request import is_refresh
from dref_django.exceptions import CounterOverflow, DRefError, OutcomeUnknown, Unavailable, WrongKind

from .base import FormOptions, checked_amount, checked_default, form_options, undeclared
from .declared import known_ref
from .on_commit import CounterOnCommit
from .ref import DRef
from .write_behind import write_behind

logger = logging.getLogger("dref_django")

N = TypeVar("N")


class _Integer(DRef[int], Generic[N]):
    """What both kinds of counter share. `N` is what counting returns: the new value, or None."""

    def increment(self, amount: int = 1) -> N:
        """Adds `amount`. An absent counter starts from its default. Keeps the time to live."""
        return self._run(self._add(amount))

    async def aincrement(self, amount: int = 1) -> N:
        """The async version of `increment`."""
        return await self._arun(self._add(amount))

    def decrement(self, amount: int = 1) -> N:
        """`increment(-amount)`."""
        return self._run(self._add(-checked_amount(self.name, amount)))

    async def adecrement(self, amount: int = 1) -> N:
        """The async version of `decrement`."""
        return await self._arun(self._add(-checked_amount(self.name, amount)))

    def _add(self, amount: int) -> Flow[N]:
        return self._count(checked_amount(self.name, amount))

    def _count(self, amount: int) -> Flow[N]:
        """Each kind of counter implements this."""
        raise NotImplementedError

    def on_commit(self, using: str | None = None, *, robust: bool = False) -> CounterOnCommit:
        """`counter.on_commit().increment()`: applied when the database transaction commits; see `DRef.on_commit`."""
        return CounterOnCommit(self, using, robust)

    def __int__(self) -> object:  # so that type checkers refuse `int(counter)`
        raise TypeError(f"{self!r} is a ref, not a number: use .value or .get()")

    __index__ = __float__ = __int__


class Counter(_Integer[int]):
    """A signed 64-bit integer. `increment` is one native atomic operation on every back end and never loses one::

        visitors = Counter("visitors")
        assert visitors.increment() == 1
        assert visitors.increment(10) == 11

    It returns the new value. It raises `CounterOverflow` beyond 64 bits (the counter keeps its value), and `WrongKind`
    when the stored value is no integer.

    With `flush_interval` (seconds) it is a `BufferedCounter`, which writes at most that often.

    `name`, `default`, `using`, `group`, `history`, `label`, `help_text` and `validators` are those of `DRef`.
    """

    if TYPE_CHECKING:

        @overload
        def __new__(  # type: ignore[misc]
            cls,
            name: str | None = None,
            default: int = 0,
            *,
            flush_interval: Duration,
            using: str = conf.DEFAULT_ALIAS,
            group: str | None = None,
            **options: Unpack[FormOptions],
        ) -> BufferedCounter: ...

        @overload
        def __new__(
            cls,
            name: str | None = None,
            default: int = 0,
            *,
            using: str = conf.DEFAULT_ALIAS,
            group: str | None = None,
            history: int = 0,
            **options: Unpack[FormOptions],
        ) -> Self: ...

        def __new__(cls, *args: Any, **options: Any) -> Any: ...

    else:

        def __new__(cls, *args, **options):
            if "stripes" in options or options.get("flush_interval", 0) is None:
                return compat("hot_counter").counter(*args, **options)
            return BufferedCounter(*args, **options) if "flush_interval" in options else super().__new__(cls)

        def __init__(self, name=None, default=0, *, using=conf.DEFAULT_ALIAS, group=None, history=0, **options):
            default, options = checked_default(int, default), form_options(options)
            super().__init__(name, default, type=int, using=using, group=group, history=history, **options)

    def _count(self, amount: int) -> Flow[int]:
        reply = yield from self._change(Add(self.name, amount, cast("int", self._default), new_idempotency_key()))
        if reply.status is Status.APPLIED and isinstance(reply.data, int):
            self._note(reply.version, reply.data, reply.left)
            return reply.data
        if reply.status is Status.OVERFLOW:
            raise CounterOverflow(
                f"{self.name!r}: {reply.data!r} + {amount} does not fit in a signed 64-bit integer; it was not changed"
            )
        raise WrongKind(
            f"{self.name!r} holds something other than an integer; it was not changed. Does another ref use it?"
        )


def counter_for(name: str, using: str = conf.DEFAULT_ALIAS) -> Counter | BufferedCounter:
    """The declared counter of that stored name, or an undeclared one. Raises `WrongKind` for a ref of another type."""
    ref = known_ref(name, using)
    if ref is None:
        return undeclared(Counter(using=using), name)
    if not isinstance(ref, Counter | BufferedCounter):
        raise WrongKind(f"{name!r} is declared as a {type(ref).__name__} and cannot be incremented")
    return ref


class BufferedCounter(_Integer[None]):
    """What `Counter(..., flush_interval=seconds)` makes: it counts in this process, and writes in intervals::

        hits = Counter("hits", flush_interval=1.0)
        hits.increment()
        hits.flush()
        assert hits.get() == 1

    So `increment` takes no round trip, and returns None because the total is unknown. A process that is killed loses
    the increments of the last `flush_interval` and those that it was writing. A normal exit or a fork loses nothing.
    Counting continues while the back end cannot be reached.

    All other operations ignore unwritten increments, even those of this process; `flush()` writes them now.

    `name`, `default`, `using`, `group`, `label`, `help_text` and `validators` are those of `DRef`.
    """

    def __init__(
        self,
        name: str | None = None,
        default: int = 0,
        *,
        flush_interval: Duration,
        using: str = conf.DEFAULT_ALIAS,
        group: str | None = None,
        **options: Unpack[FormOptions],
    ) -> None:
        interval = any_seconds("flush_interval", flush_interval)
        if not 0 < interval < math.inf:
            raise ValueError(f"flush_interval must be a positive number of seconds, not {flush_interval!r}")
        super().__init__(
            name, checked_default(int, default), type=int, using=using, group=group, **form_options(options)
        )
        self._interval = interval

    def flush(self) -> None:
        """Writes what this process has counted and not written yet, and waits for it.

        Raises `Unavailable` if nothing was written (the increments are kept), `OutcomeUnknown` if that is unknown.
        """
        refuse_running_loop()
        for error in write_behind.flush(self._bind().backend, self.name):
            raise error

    async def aflush(self) -> None:
        """The async version of `flush`."""
        await asyncio.to_thread(self.flush)

    def _count(self, amount: int) -> Flow[None]:
        bound = self._bind()
        if bound.in_transaction():
            raise DRefError(
                f"{self.name!r} is written after its flush_interval, apart from any transaction. Use on_commit(), or a "
                "counter without flush_interval."
            )
        default = cast("int", self._default)
        if is_refresh():  # written later, it would not be known as an echo, and pages that watch it would loop
            try:
                reply = yield from self._change(Add(self.name, amount, default, new_idempotency_key()))
                if reply.status is Status.APPLIED:
                    return
            except OutcomeUnknown as error:
                logger.warning("dref: it is unknown whether %r was incremented: %s", self.name, error)
                return
            except Unavailable:
                pass
        write_behind.add(bound.backend, self.name, amount, default, self._interval)
