"""`once`: runs a body a single time for each key, however many hosts start it.

A lock keeps two hosts from running it at the same time. A marker, written when the body has succeeded and while the
lock is still held, keeps hosts that come later from running it again. A body that raises, or whose host dies, leaves no
marker: another host runs it from the start. So `once` promises one success, not one attempt.

No two hosts' clocks are compared: the server counts how long the marker is kept, and the key is a name, not a time.
"""

from __future__ import annotations

import functools
import logging
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, Final, ParamSpec, Self, TypeVar, overload

from asgiref.sync import iscoroutinefunction
from django.db.backends.base.base import BaseDatabaseWrapper

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.backends.base import Backend
from dref_django.backends.recipes import Flow, adrive, drive, new_idempotency_key
from dref_django.core import names as naming
from dref_django.core import transaction_hooks
from dref_django.core.clock import Duration, seconds
from dref_django.core.codecs import get_codec
from dref_django.core.commands import ABSENT, Delete, Read, Reply, Write, check_name
from dref_django.core.user_functions import checked_result, refuse_generator
from dref_django.exceptions import LockTimeout

from .handle import LockHandle
from .inspection import this_holder
from .lease import DEFAULT_TTL, Grant
from .lock import SETTING, Lock, Otherwise, Timeout
from .scope import Blocks

logger = logging.getLogger("dref_django")

P = ParamSpec("P")
R = TypeVar("R")

GROUP: Final = "dref.once"
"""The reserved group of the markers."""
KEEP: Final = timedelta(days=7)
LEAST_KEEP: Final = 10.0
"""Seconds: well above the clock skew between synchronized hosts."""


class Turn:
    """What `with once(...) as turn` gives: true when the body is to be run, false when it was run already.

    While the turn is true, `held` is the lock's handle; `token`, `check()` and `lost` delegate to that handle.
    """

    def __init__(self, guard: _Guard) -> None:
        self._guard = guard
        self.held: LockHandle | None = None

    def __bool__(self) -> bool:
        return self.held is not None

    @property
    def token(self) -> int:
        return self._handle().token

    @property
    def lost(self) -> bool:
        return self.held is not None and bool(self.held.lost)

    def check(self) -> None:
        """Raises `LockLost` unless it is proven that no other host runs the body now."""
        self._handle().check()

    def _handle(self) -> LockHandle:
        if self.held is None:
            raise ValueError(f"{self._guard.names[0]!r} was skipped: there is no lock. Check `if turn:` first.")
        return self.held

    def __enter__(self) -> Self:
        with self._skipping():
            self.held = self._guard.__enter__()
        if self and self._guard.was_done_under(self._handle()):
            self._guard.__exit__(None, None, None)
            self.held = None
        return self

    def __exit__(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        if self.held is None:
            return
        transactions = transaction_hooks.open_transactions() if error is None else []
        if error is None:
            success = _successes[self.held] = _Success(transactions)
        self._guard.__exit__(kind, error, traceback)
        if transactions:  # the commit must be recorded before the end of the transactions releases the lock
            transaction_hooks.first_at_commit(transactions, success.committed)

    async def __aenter__(self) -> Self:
        with self._skipping():
            self.held = await self._guard.__aenter__()
        return self

    async def __aexit__(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        if self.held is not None:
            if error is None:
                _successes[self.held] = _Success([])
            await self._guard.__aexit__(kind, error, traceback)

    @contextmanager
    def _skipping(self) -> Iterator[None]:
        """Skips the body if it has already succeeded, or if another host is still running it."""
        try:
            yield
        except _DoneAlready:
            pass
        except LockTimeout:
            if self._guard.otherwise == "raise":
                raise
            logger.info("dref: once %r was skipped: another process is still running it", self._guard.names[0])


class Once:
    """`once(name, key=...)`: a decorator, `run` and `arun`, and a context manager (`with`, `async with`).

    - `key`: identifies the run; a str, number, date ..., or a callable without arguments that is evaluated per call
      (`key=date.today`, without parentheses, in a decorator). None: the body runs once, and again after `keep`.
    - `keep`: how long a success is remembered, a timedelta or seconds, 10 s at least; default 7 days.
    - `timeout`: seconds to wait while another host runs the body; if that host fails, this host runs it. Default: the
      setting LOCK_TIMEOUT; None waits for ever. After the timeout, `otherwise="skip"` (the default) leaves the body to
      the other host, and "raise" raises `LockTimeout`.
    - `ttl`: the lease in seconds. If the host dies while it runs the body, others may start after this time.

    Inside `transaction.atomic()` sync code counts as having succeeded when the transaction commits. When the lease was
    lost meanwhile, no marker is written and leaving the block raises `LockLost`: another host may run it again.
    """

    def __init__(
        self,
        name: str,
        *,
        key: Any = None,
        keep: Duration = KEEP,
        timeout: Timeout = SETTING,
        ttl: Duration = DEFAULT_TTL,
        otherwise: Otherwise = "skip",
        using: str = conf.DEFAULT_ALIAS,
    ) -> None:
        self.name = check_name(name)
        self.key = key
        self.keep = seconds("keep", keep, LEAST_KEEP)
        self._options: dict[str, Any] = {"ttl": ttl, "timeout": timeout, "otherwise": otherwise, "using": using}
        self._blocks: Blocks[Turn] = Blocks()
        if not callable(key):
            self._guard()  # validates the options now

    def __repr__(self) -> str:
        return f"once({self.name!r}, key={self.key!r})"

    def run(self, function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R | None:
        """Calls the function unless it was done already; returns its result, or None when it was skipped."""
        refuse_generator("once", function)
        with Turn(self._guard()) as turn:
            return checked_result("once", function(*args, **kwargs)) if turn else None

    async def arun(self, function: Callable[P, Awaitable[R]], *args: P.args, **kwargs: P.kwargs) -> R | None:
        async with Turn(self._guard()) as turn:
            return await function(*args, **kwargs) if turn else None

    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]]) -> Callable[P, Coroutine[Any, Any, R | None]]: ...
    @overload
    def __call__(self, function: Callable[P, R]) -> Callable[P, R | None]: ...
    def __call__(self, function: Callable[P, Any]) -> Callable[P, Any]:
        if iscoroutinefunction(function):

            @functools.wraps(function)
            async def arun(*args: P.args, **kwargs: P.kwargs) -> Any:
                return await self.arun(function, *args, **kwargs)

            return arun

        @functools.wraps(function)
        def run(*args: P.args, **kwargs: P.kwargs) -> Any:
            return self.run(function, *args, **kwargs)

        return run

    def done(self) -> bool:
        """Whether the body has already succeeded for the current key."""
        return drive(self._backend(), self._guard().is_done())

    async def adone(self) -> bool:
        return await adrive(self._backend(), self._guard().is_done())

    def forget(self) -> bool:
        """Removes the current key's marker, so that the body may run again. Returns whether there was a marker."""
        return drive(self._backend(), self._guard().forget())

    async def aforget(self) -> bool:
        return await adrive(self._backend(), self._guard().forget())

    def __enter__(self) -> Turn:
        turn = Turn(self._guard()).__enter__()
        self._blocks.enter(turn)
        return turn

    def __exit__(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        self._blocks.leave(self).__exit__(kind, error, traceback)

    async def __aenter__(self) -> Turn:
        turn = await Turn(self._guard()).__aenter__()
        self._blocks.enter(turn)
        return turn

    async def __aexit__(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        await self._blocks.leave(self).__aexit__(kind, error, traceback)

    def _backend(self) -> Backend:
        return backends.get_backend(self._options["using"])

    def _guard(self) -> _Guard:
        key = self.key() if callable(self.key) else self.key
        return _Guard(self.name, _text(key), self.keep, self._options)


class _DoneAlready(Exception):
    pass


class _Success:
    """A successful run. It counts once all open transactions have committed; a savepoint rollback may still undo it."""

    def __init__(self, transactions: list[BaseDatabaseWrapper]) -> None:
        self._transactions = transactions
        self.pending = len(transactions)

    def counts(self) -> bool:
        return self.pending == 0 or transaction_hooks.is_due(self._transactions, self.committed)

    def committed(self) -> None:
        self.pending -= 1


_successes: weakref.WeakKeyDictionary[LockHandle, _Success] = weakref.WeakKeyDictionary()


class _Guard(Lock[Any]):
    """The lock around one run for one key. It writes the marker before it is released."""

    kind = "once"

    def __init__(self, name: str, key: str, keep: float, options: dict[str, Any]) -> None:
        super().__init__(name, **options)
        self._part = f"{naming.GROUP_SEPARATOR}{key}" if key else ""
        self._marker = naming.grouped(name, GROUP) + self._part
        self._keep = keep

    def lease(self, name: str) -> str:
        return f"{self.kind}:{name}{self._part}"

    def is_done(self) -> Flow[bool]:
        reply: Reply = yield Read(self._marker)
        return reply.data is not None

    def forget(self) -> Flow[bool]:
        reply: Reply = yield Delete(self._marker, op=new_idempotency_key())
        return reply.existed

    def was_done_under(self, held: LockHandle) -> bool:
        """Whether the body has already succeeded in the transaction that keeps the lock."""
        return held in _successes and _successes[held].counts()

    def _grant(self, backend: Backend, name: str, timeout: float) -> Flow[Grant]:
        if (yield from self.is_done()):
            raise _DoneAlready
        return (yield from super()._grant(backend, name, timeout))

    def _acquired(self, handle: LockHandle) -> Flow[None]:
        if (yield from self.is_done()):  # the previous holder may have run it while we waited
            raise _DoneAlready

    def _release(self, handles: Sequence[LockHandle], *, strict: bool) -> Flow[None]:
        for held in handles:
            success = _successes.get(held)
            if success is not None and success.pending == 0 and held.remaining() > 0:
                try:
                    yield self._mark(held)
                except BaseException:
                    held.release_soon()
                    raise
        yield from super()._release(handles, strict=strict)

    def _mark(self, held: LockHandle) -> Write:
        data = get_codec(held.backend.params.codec).encode({**this_holder(), "token": held.token})
        return Write(self._marker, data, ABSENT, int(self._keep * 1e6), new_idempotency_key())


def _text(key: object) -> str:
    if key is None:
        return ""
    if type(key).__str__ is object.__str__ and type(key).__repr__ is object.__repr__:
        raise TypeError(f"key must be a str, number, date ... that is written the same on every host, not {key!r}")
    return check_name(str(key))


once = Once
