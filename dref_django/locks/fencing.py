"""`with fence(held)`: changes of rows in the block are made under the fencing token of a lock.

A holder that was frozen does not know that its lease has expired, and the lease can expire between a check and the
statement. So the database checks: each row of a `FencedModel` stores the highest token that changed it, and refuses
older tokens. (M. Kleppmann, "How to do distributed locking", 2016; the idea is Chubby's sequencer.)
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, Protocol


class Fencing(Protocol):
    """What `fence` takes: a `LockHandle`, the term of an election, the turn of `once`."""

    @property
    def token(self) -> int: ...

    def check(self) -> None: ...


_current: Final[ContextVar[Fencing | int | None]] = ContextVar("dref_fence", default=None)


@contextmanager
def fence(held: Fencing | int) -> Iterator[None]:
    """Within the block every change of a `FencedModel` is made under the token of `held`::

        class Invoice(FencedModel):
            paid = models.BooleanField(default=False)

        invoice = Invoice.objects.create()
        with lock(f"invoice:{invoice.pk}") as held, fence(held):
            invoice.paid = True
            invoice.save()

    Changing rows (save, delete, update, bulk_update, update_or_create ...) checks the lock, then stores the token in
    the rows. If any row was changed under a newer token, no row is changed, and `LockLost` is raised. Tokens of
    different locks are not comparable, so protect each row with one lock name. In nested blocks the innermost fence
    applies. The fence extends into `await` and `sync_to_async`, but not into threads that the code starts itself.

    `held` may be a plain token from another process; then only the rows' tokens are checked. Raises `LockLost` at once
    when `held` is lost.
    """
    if not isinstance(held if isinstance(held, int) else getattr(held, "token", None), int):
        raise TypeError(f"fence() takes the handle of a single lock, or its token, not {held!r}")
    before = _current.set(held)
    try:
        current_token()  # raises when it is lost
        yield
    finally:
        _current.reset(before)


def current_token() -> int | None:
    """Checks the lock of the current fence and returns its token; None outside of `fence`. Raises `LockLost`."""
    held = _current.get()
    if held is None or isinstance(held, int):
        return held
    held.check()
    return held.token
